// Erases the chat with its title, and begins an empty one under the same ID. A running reply ends.

export default userRoute(async (event, owned_by) => {
  await fp.conversation(chatId(event), { owned_by }).clear();
  return new Response(null, { status: 204 });
});
