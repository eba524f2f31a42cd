// Most buttons disappear or are disabled once they are used. The browser then leaves the keyboard's focus nowhere.

import { type RefObject, useEffect, useRef } from "react";

/** The field with this ref gets the focus whenever it is lost that way. */
export function useFallbackFocus(): RefObject<HTMLTextAreaElement | null> {
  const field = useRef<HTMLTextAreaElement>(null);
  useEffect(() => {
    // A phone would open its keyboard.
    if (matchMedia("(pointer: coarse)").matches) return;
    let focused: Element | null = null;
    const remember = (): void => void (focused = document.activeElement);
    const observer = new MutationObserver(() => {
      const isGone = focused && (!focused.isConnected || focused.matches(":disabled"));
      if (isGone && [document.body, focused].includes(document.activeElement)) field.current?.focus();
    });
    document.addEventListener("focusin", remember);
    observer.observe(document.body, { subtree: true, childList: true, attributeFilter: ["disabled"] });
    return () => {
      document.removeEventListener("focusin", remember);
      observer.disconnect();
    };
  }, []);
  return field;
}
