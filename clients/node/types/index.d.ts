export { ClavigerError } from "./agent.js";
export { Keys } from "./keys.js";
export { file } from "./store.js";
export type Store = import("./store.js").Store;
