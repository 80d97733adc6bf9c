/** Returns Keys with a new name, and so with new keys and empty states. The first call starts a cluster, which ends with this process. */
export function keys(): Promise<Keys>;
import { Keys } from './index.js';
