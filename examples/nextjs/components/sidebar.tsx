import { ThreadListItemPrimitive as Item, ThreadListPrimitive as List } from "@assistant-ui/react";
import { useParams, useRouter } from "next/navigation";
import { type FormEvent, type ReactNode, useState } from "react";

import { eraseChat, renameChat } from "@/app/actions";
import type { Listed } from "@/lib/chats";
import type { Search } from "@/lib/search";
import { TITLE_MAX } from "@/lib/title";

import { Icon } from "./icon";

/** On a phone, only the header is visible until the user unfolds the list. */
export function Sidebar({ query, setQuery, chats, notice }: Search): ReactNode {
  const [isOpen, setIsOpen] = useState(false);
  const fold = (): void => setIsOpen(false);
  return (
    <List.Root className="sidebar" role="navigation" data-open={isOpen || undefined}>
      <header>
        <button className="icon round" aria-label="Chats" aria-expanded={isOpen} onClick={() => setIsOpen(!isOpen)}>
          <Icon name={isOpen ? "close" : "menu"} />
        </button>
        <h1>Trip planner</h1>
      </header>
      <List.New className="new" onClick={fold}>
        <Icon name="add" />
        New chat
      </List.New>
      <label className="search">
        <Icon name="search" />
        <input
          type="search"
          dir="auto"
          aria-label="Search chats"
          placeholder="Search chats"
          value={query}
          onChange={({ target }) => setQuery(target.value)}
        />
      </label>
      <div className="chats">
        <p role="status">{notice}</p>
        <List.Items>
          {({ threadListItem }) => {
            const chat = chats.find(({ id }) => id === threadListItem.id);
            return chat && <Chat key={chat.id} chat={chat} onOpen={fold} />;
          }}
        </List.Items>
      </div>
      <footer>Stored in Fastpaca</footer>
    </List.Root>
  );
}

function Chat({ chat, onOpen }: { chat: Listed; onOpen: () => void }): ReactNode {
  const router = useRouter();
  const isOpen = useParams().id === chat.id;
  const [isRenaming, setIsRenaming] = useState(false);
  const [hasFailed, setHasFailed] = useState(false);
  function erase(): void {
    if (!confirm("Erase this chat for good?")) return;
    setHasFailed(false);
    eraseChat(chat.id).then(
      () => isOpen && router.replace("/"),
      () => setHasFailed(true),
    );
  }
  if (isRenaming) return <Rename chat={chat} onEnd={() => setIsRenaming(false)} />;
  return (
    <Item.Root className="chat">
      <Item.Trigger className="title" dir="auto" onClick={onOpen}>
        {chat.title}
        {chat.excerpt && (
          <small dir="auto">
            {chat.excerpt.map(({ text, isMatch }, at) => (isMatch ? <mark key={at}>{text}</mark> : text))}
          </small>
        )}
      </Item.Trigger>
      {chat.replying && <span className="replying" role="img" aria-label="Replying" />}
      <button className="icon" aria-label="Rename" onClick={() => setIsRenaming(true)}>
        <Icon name="edit" />
      </button>
      <button className="icon" aria-label="Erase" onClick={erase}>
        <Icon name="erase" />
      </button>
      {hasFailed && <small role="alert">Not erased. Please try again.</small>}
    </Item.Root>
  );
}

function Rename({ chat, onEnd }: { chat: Listed; onEnd: () => void }): ReactNode {
  const [title, setTitle] = useState(chat.title ?? "");
  const [hasFailed, setHasFailed] = useState(false);
  function save(event: FormEvent): void {
    event.preventDefault();
    renameChat(chat.id, title).then(onEnd, () => setHasFailed(true));
  }
  return (
    <form className="rename" onSubmit={save} onKeyDown={({ key }) => key === "Escape" && onEnd()}>
      <input
        dir="auto"
        aria-label="Title"
        autoFocus
        maxLength={TITLE_MAX}
        value={title}
        onFocus={({ target }) => target.select()}
        onChange={({ target }) => setTitle(target.value)}
      />
      <button className="icon" aria-label="Save title" disabled={title.trim() === ""}>
        <Icon name="done" />
      </button>
      <button className="icon" aria-label="Keep title" type="button" onClick={onEnd}>
        <Icon name="close" />
      </button>
      {hasFailed && <small role="alert">Not saved. Please try again.</small>}
    </form>
  );
}
