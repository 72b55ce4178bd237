import { defineConfig } from "vite";

// The result is checked in: names and contents depend on the source alone.
export default defineConfig({
  base: "./", // the node puts a reverse proxy's sub-path into index.html
  build: {
    outDir: "../dist",
    emptyOutDir: true,
    target: "es2022",
    sourcemap: false,
    modulePreload: false,
    assetsInlineLimit: 0,
    // The first screen needs one script. Otherwise preact, which the plots use too, would cost a further round trip.
    rolldownOptions: { output: { codeSplitting: { groups: [{ name: "index", tags: ["$initial"] }] } } },
  },
});
