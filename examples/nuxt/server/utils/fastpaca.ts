// The client and the helpers of all routes. Nuxt imports them automatically.

import { Fastpaca, Refused } from "fastpaca";
import type { H3Event } from "h3";

export const fp = new Fastpaca();

/** Supplies `owned_by`. Responds with `401` to a signed-out user, and with `404` for another user's chat. */
export function userRoute(route: (event: H3Event, owned_by: { user: string }) => Promise<Response>) {
  return defineEventHandler(async (event) => {
    const user = await currentUser(event);
    if (!user) return new Response("signed_out", { status: 401 });
    const response = await route(event, { user }).catch((error) => {
      if (error instanceof Refused) return new Response(error.code, { status: error.status });
      throw error;
    });
    return response.status === 403 ? new Response("not_found", { status: 404 }) : response;
  });
}

export function chatId(event: H3Event) {
  return getRouterParam(event, "id", { decode: true })!;
}
