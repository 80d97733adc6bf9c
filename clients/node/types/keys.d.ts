/** The keys of one program. It needs no closing. */
export class Keys {
    /**
     * @param {string} name All keys are derived from it, so it must not change while there is data, and must not come from the host.
     * @param {{ address?: string, token?: string, timeout?: number }} [options] The first call connects to the agent, by default that of
     * $CLAVIGER_AGENT and $CLAVIGER_AGENT_TOKEN. The timeout is in milliseconds.
     */
    constructor(name: string, { address, token, timeout }?: {
        address?: string;
        token?: string;
        timeout?: number;
    });
    /** @readonly */
    readonly name: string;
    /**
     * Encrypts up to 16 MiB. Pass what the blob is for, such as a row's id, so that the host cannot swap two blobs.
     * @param {Data} plaintext @param {Data} additionalData
     */
    seal(plaintext: Data, additionalData: Data): Promise<Buffer<ArrayBufferLike>>;
    /**
     * Opens a blob that was sealed under the same policy and name, and with the same additional data.
     * @param {Uint8Array} blob @param {Data} additionalData
     */
    unseal(blob: Uint8Array, additionalData: Data): Promise<Buffer<ArrayBufferLike>>;
    /**
     * Seals a stream of any size, and yields the blob in pieces. After an error, discard them.
     * @param {Source} source @param {Data} additionalData
     */
    sealStream(source: Source, additionalData: Data): AsyncGenerator<Buffer<ArrayBufferLike>, void, any>;
    /**
     * Yields the plaintext of a blob in pieces. Each is authentic, but only the end of the iteration proves that none is missing.
     * @param {Source} source @param {Data} additionalData
     */
    unsealStream(source: Source, additionalData: Data): AsyncGenerator<Buffer<ArrayBufferLike>, void, any>;
    /**
     * Reports whether seal would now use a newer key version. The first 8 KiB of the blob are enough.
     * @param {Uint8Array} blob
     */
    outdated(blob: Uint8Array): Promise<boolean>;
    /** Fails with an error that says why the program cannot seal, if it cannot. */
    ready(): Promise<void>;
    /**
     * Returns a key of 32 bytes for another library. Write the version, which begins at 1, into the source code.
     * @param {string} name @param {number} version
     */
    key(name: string, version: number): Promise<Buffer<ArrayBufferLike>>;
    /**
     * Returns a JWT in which the cluster confirms to a relying party that this program satisfies its policy.
     * @param {string} audience @param {string} challenge @param {Data} [data]
     */
    token(audience: string, challenge: string, data?: Data): Promise<string>;
    /**
     * Returns a compact JWS with alg EdDSA, which is a JWT if the payload is a JSON object.
     * @param {string} key @param {Data} payload
     */
    sign(key: string, payload: Data): Promise<string>;
    /**
     * Opens a binary age file. Anybody can have written it.
     * @param {string} key @param {Uint8Array} file
     */
    decrypt(key: string, file: Uint8Array): Promise<Buffer<ArrayBufferLike>>;
    /**
     * Returns one version of the private key of decrypt, as AGE-SECRET-KEY-1…, with which an age library opens files of any size.
     * @param {string} key @param {number} version
     */
    identity(key: string, version: number): Promise<string>;
    /**
     * Returns an age file for a key pair. The address is this program's KEY, or POLICY:<id>/NAME/KEY.
     * @param {string} address @param {Data} plaintext
     */
    encrypt(address: string, plaintext: Data): Promise<Buffer<ArrayBufferLike>>;
    /**
     * Returns the age recipient to which senders encrypt.
     * @param {string} address
     */
    recipient(address: string): Promise<string>;
    /**
     * Returns the JWK Set that verifies the results of sign.
     * @param {string} address
     */
    jwks(address: string): Promise<{
        keys: Record<string, string>[];
    }>;
    /**
     * Returns up to 60 KiB that the host cannot roll back. They are empty before the first update.
     * @param {string} name @param {Store} store
     */
    readState(name: string, store: Store): Promise<Buffer<ArrayBufferLike>>;
    /**
     * Passes a state's data to change, and returns the result once the cluster has committed it. Act on it only then.
     *
     * change must have no other effects, because it runs again if another process was faster. Its errors leave the state alone.
     * After any other error, the update may still take effect, so read the state before you repeat it.
     * @param {string} name @param {Store} store @param {(data: Buffer) => Data | Promise<Data>} change
     * @returns {Promise<Buffer>}
     */
    updateState(name: string, store: Store, change: (data: Buffer) => Data | Promise<Data>): Promise<Buffer>;
    #private;
}
/**
 * Text stands for its UTF-8.
 */
export type Data = Uint8Array | string;
export type Source = AsyncIterable<Data> | Iterable<Data>;
export type Store = import("./store.js").Store;
