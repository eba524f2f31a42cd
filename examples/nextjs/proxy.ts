// Makes each browser a user. Replace this and `currentOwner` with your own login.

import { type NextRequest, NextResponse } from "next/server";

export function proxy(request: NextRequest): NextResponse {
  if (request.cookies.has("user")) return NextResponse.next();
  const user = crypto.randomUUID();
  request.cookies.set("user", user);
  const response = NextResponse.next({ request });
  response.cookies.set("user", user, { httpOnly: true, sameSite: "lax", maxAge: 365 * 86_400 });
  return response;
}

export const config = { matcher: ["/", "/chat/:id"] };
