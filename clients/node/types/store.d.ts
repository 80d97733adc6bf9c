/**
 * Keeps the one blob of a state, in a place that need not be trusted.
 * @typedef {object} Store
 * @property {() => Uint8Array | Promise<Uint8Array>} load Returns the blob, or an empty one if there is none yet.
 * @property {(old: Buffer, next: Buffer) => boolean | Promise<boolean>} replace Stores next durably if the blob is still old, and reports
 * whether it did. If old is empty, it inserts the first blob.
 */
/**
 * Returns a Store in a file, whose folder must exist. Processes in Node, Python and Go can share it. They lock a second file, PATH.lock.
 * @param {string} path
 * @returns {Store}
 */
export function file(path: string): Store;
/**
 * Keeps the one blob of a state, in a place that need not be trusted.
 */
export type Store = {
    /**
     * Returns the blob, or an empty one if there is none yet.
     */
    load: () => Uint8Array | Promise<Uint8Array>;
    /**
     * Stores next durably if the blob is still old, and reports
     * whether it did. If old is empty, it inserts the first blob.
     */
    replace: (old: Buffer, next: Buffer) => boolean | Promise<boolean>;
};
