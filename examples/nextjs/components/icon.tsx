import type { ReactNode } from "react";

const PATHS = {
  add: "M12 5v14M5 12h14",
  close: "M6 6l12 12M18 6L6 18",
  copy: "M9 9h10v10H9zM5 15V5h10",
  done: "M5 13l4 4L19 7",
  edit: "M5 19l1-4L16 5l3 3L9 18zM14 7l3 3",
  erase: "M5 7h14M10 4h4M7 7l1 13h8l1-13",
  menu: "M4 7h16M4 12h16M4 17h16",
  next: "M10 7l5 5-5 5",
  previous: "M14 7l-5 5 5 5",
  regenerate: "M19 12a7 7 0 1 1-2.5-5.4L19 9M19 4v5h-5",
  search: "M11 5a6 6 0 1 0 0 12 6 6 0 0 0 0-12M16 16l4 4",
  send: "M12 19V6M6 11l6-6 6 6",
  stop: "M8 8h8v8H8z",
};

export function Icon({ name }: { name: keyof typeof PATHS }): ReactNode {
  return (
    <svg viewBox="0 0 24 24" aria-hidden>
      <path d={PATHS[name]} />
    </svg>
  );
}
