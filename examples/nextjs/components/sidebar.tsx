import { ThreadListItemPrimitive as Item, ThreadListPrimitive as List } from "@assistant-ui/react";
import type { ReactNode } from "react";

import { Icon } from "./icon";

export function Sidebar(): ReactNode {
  return (
    <List.Root className="sidebar" role="navigation">
      <h1>Trip planner</h1>
      <List.New className="new">
        <Icon name="add" />
        New chat
      </List.New>
      <div className="chats">
        <List.Items>
          {() => (
            <Item.Root className="chat">
              <Item.Trigger className="title" dir="auto">
                <Item.Title />
              </Item.Trigger>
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
