// Sealing, states and key pairs through the Claviger agent. See docs/reference/packages.md.

export { ClavigerError } from './agent.js';
export { Keys } from './keys.js';
export { file } from './store.js';

/** @typedef {import('./store.js').Store} Store */
