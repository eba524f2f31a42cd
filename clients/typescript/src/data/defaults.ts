// Adds defaults to the application's settings for a new conversation.

import type { Settings } from "../types.js";

/** Returns a new conversation's settings. The policy defaults to `auto`, and the budget to `context_tokens`. */
export function withDefaults(settings: Settings, context_tokens?: number): Settings {
  return { ...settings, token_budget: settings.token_budget ?? context_tokens, policy: settings.policy ?? "auto" };
}

/** Adds the expiry of `old` to settings that say nothing about expiry. */
export function withExpiryOf({ expires_in_seconds, expires_at }: Settings, settings: Settings): Settings {
  if (settings.expires_in_seconds !== undefined || settings.expires_at !== undefined) return settings;
  return { ...settings, expires_in_seconds, expires_at };
}
