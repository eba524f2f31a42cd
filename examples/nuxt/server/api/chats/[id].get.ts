// Loads the newest messages, so that the server can render them. The browser receives the user's ID. If that is a
// secret, such as the value of a session cookie, return a hash of it.

import { history } from "fastpaca/ai-sdk";

export default userRoute(async (event, owned_by) => {
  const stored = await history(fp, chatId(event), { limit: 50, owned_by });
  return Response.json({ user: owned_by.user, stored });
});
