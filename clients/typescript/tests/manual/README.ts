import assert from "node:assert/strict";

import { REPLY } from "./providers.js";

// The page's examples.

assert.match(JSON.stringify(await chat.messages()), new RegExp(`A-19.*${REPLY}`));
