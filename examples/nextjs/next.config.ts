import type { NextConfig } from "next";

// A test runs its build only once, and saves half of its time without these.
const forTest = {
  turbopackFileSystemCacheForBuild: false,
  turbopackMinify: false,
  turbopackSourceMaps: false,
  turbopackInputSourceMaps: false,
};

export default {
  agentRules: false,
  devIndicators: false,
  turbopack: { root: import.meta.dirname },
  experimental: { agentUpgrade: false, ...(process.env.QUICK_BUILD && forTest) },
} satisfies NextConfig;
