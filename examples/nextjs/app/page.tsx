import { redirect } from "next/navigation";
import { connection } from "next/server";

/** A chat is stored only with its first message. */
export default async function NewChat(): Promise<never> {
  await connection();
  redirect(`/chat/${crypto.randomUUID()}`);
}
