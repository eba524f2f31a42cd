// Lists the user's newest chats.

export default userRoute(async (_, owned_by) => {
  const chats = [];
  for await (const { id, metadata } of fp.conversations({ owned_by, order: "updated", status: "active" })) {
    if (chats.push({ id, title: metadata.title ?? "New chat" }) === 50) break;
  }
  return Response.json(chats);
});
