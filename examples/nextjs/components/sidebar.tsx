import { ThreadListItemPrimitive as Item, ThreadListPrimitive as List } from "@assistant-ui/react";
import type { ReactNode } from "react";

import type { Listed } from "@/lib/chats";

import { Icon } from "./icon";

export function Sidebar({ chats }: { chats: Listed[] }): ReactNode {
  const replying = new Set(chats.filter((chat) => chat.replying).map((chat) => chat.id));
  return (
    <List.Root className="sidebar" role="navigation">
      <h1>Trip planner</h1>
      <List.New className="new">
        <Icon name="add" />
        New chat
      </List.New>
      <div className="chats">
        <List.Items>
          {({ threadListItem }) => (
            <Item.Root className="chat">
              <Item.Trigger className="title" dir="auto">
                <Item.Title />
              </Item.Trigger>
              {replying.has(threadListItem.id) && <span className="replying" role="img" aria-label="Replying" />}
              <Item.Delete className="icon" aria-label="Erase">
                <Icon name="erase" />
              </Item.Delete>
            </Item.Root>
          )}
        </List.Items>
      </div>
      <footer>Stored in Fastpaca</footer>
    </List.Root>
  );
}
