import assert from "node:assert/strict";

import { REPLY, requests } from "./providers.js";

// The page's examples.

const turn = (text: string) => [userInput(text), { type: "model_output", content: [{ type: "text", text: REPLY }] }];
assert.equal(interaction.output_text, REPLY);
assert.deepEqual(await chat.messages(), [...turn("Is A-19 in stock?"), ...turn("And everything else?")]);
assert.deepEqual(
  requests.map(({ store, system_instruction }) => [store, system_instruction]),
  [
    [false, "Be brief."],
    [false, undefined],
  ],
);
