<script setup lang="ts">
const { data: chats } = await useFetch<{ id: string; title: string }[]>("/api/chats", { key: "chats" });
const newChat = () => navigateTo(`/chat/${crypto.randomUUID()}`);
</script>

<template>
  <nav>
    <button @click="newChat">New chat</button>
    <NuxtLink v-for="{ id, title } in chats" :key="id" :to="`/chat/${id}`">{{ title }}</NuxtLink>
  </nav>
  <NuxtPage />
</template>
