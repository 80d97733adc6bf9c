/**
 * @param {string} address @param {number} timeout
 * @returns {(path: string, body: Uint8Array, headers: Record<string, string>) => Promise<Buffer>}
 */
export function connect(address: string, timeout: number): (path: string, body: Uint8Array, headers: Record<string, string>) => Promise<Buffer>;
/** A call has failed. */
export class ClavigerError extends Error {
    /** @param {string} code @param {string} detail @param {unknown} [cause] */
    constructor(code: string, detail: string, cause?: unknown);
    /** Stable, such as "damaged" or "unavailable". */
    code: string;
    detail: string;
}
