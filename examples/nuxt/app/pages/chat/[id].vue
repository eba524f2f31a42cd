<script setup lang="ts">
import { isTextUIPart, type UIMessage } from "ai";
import type { History } from "fastpaca/ai-sdk";
import { useStoredChat } from "fastpaca/vue";

const id = String(useRoute().params.id);
const { data, error: failure } = await useFetch<{ user: string; stored: History<UIMessage> }>(`/api/chats/${id}`);
if (!data.value) throw createError({ statusCode: failure.value?.statusCode, fatal: true });

const {
  messages, status, error, queued, unsent, pending, hasOlder,
  sendMessage, queueMessage, regenerate, stop, resend, discard, loadOlder, setMessages,
} = useStoredChat({ id, ...data.value, post: "new" });

// The chat exists once its message is no longer being submitted.
watch(status, (_, before) => before === "submitted" && updateList());
onBeforeUnmount(() => status.value === "submitted" && updateList());

async function updateList() {
  await refreshNuxtData("chats");
  const isNamed = await $fetch(`/api/chats/${id}/name`, { method: "POST" }).catch(console.error); // the next turn tries again
  if (isNamed) await refreshNuxtData("chats");
}

const draft = ref("");
const isBusy = computed(() => status.value === "submitted" || status.value === "streaming");
const textOf = ({ parts }: UIMessage) => parts.filter(isTextUIPart).map(({ text }) => text).join("");

function send() {
  const message = { text: draft.value };
  draft.value = "";
  if (isBusy.value) queueMessage(message).catch(console.error); // it is then in `unsent`
  else sendMessage(message);
}

function edit(message: UIMessage) {
  const text = prompt("Edit the message", textOf(message));
  if (text) sendMessage({ text, files: message.parts.filter((part) => part.type === "file"), messageId: message.id });
}

const stopReply = () => stop().catch(console.error); // it is then `pending`, and is retried

async function clear() {
  await $fetch(`/api/chats/${id}/clear`, { method: "POST" });
  setMessages([]);
  await refreshNuxtData("chats");
}
</script>

<template>
  <form @submit.prevent="send">
    <button v-if="hasOlder" type="button" @click="loadOlder">Older messages</button>
    <article v-for="message in messages" :key="message.id">
      <p dir="auto">{{ textOf(message) }}</p>
      <template v-if="message.role === 'user'">
        <button type="button" @click="edit(message)">Edit</button>
        <button type="button" @click="regenerate({ messageId: message.id })">Regenerate</button>
      </template>
    </article>
    <p v-for="{ message } in queued" :key="message.id">Queued: {{ textOf(message) }}</p>
    <p v-for="message in unsent" :key="message.id">
      <button type="button" @click="resend(message)">Not sent: {{ textOf(message) }}</button>
      <button type="button" @click="discard(message)">Discard</button>
    </p>
    <p v-if="error" role="alert">{{ error.message }}</p>
    <button v-if="pending" type="button" @click="resend()">Try again</button>
    <input v-model="draft" aria-label="Message" dir="auto" required />
    <button>Send</button>
    <button v-if="isBusy" type="button" @click="stopReply">Stop</button>
    <button type="button" @click="clear">Clear</button>
  </form>
</template>
