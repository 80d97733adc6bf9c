// Verifies the statement in which the cluster signs the public key of a function runtime. The function host relays the statement, but
// cannot change it.

import { withAlgorithm } from './attest/errors.js';
import { concat, equal, fromBase64, parseHash, sha256, toHex, type Bytes } from './bytes.js';
import { encode } from './cbor.js';

/** The statement in the JSON form that the function host serves. */
export interface KeyStatement {
	manifest: string;
	identity_key: string;
	key: {
		public_key: string;
		recipient?: string;
		purpose: string;
		constraint: string;
		name: string;
		realm: string;
		version: { generation: number; counter: number; generation_id?: string };
		cluster_id: string;
		epoch: number;
		policy_hash: string;
		mutable: boolean;
		signature: string;
		nonce?: string;
		newest_counter?: number;
	};
	/** The path in a Merkle tree from the caller's nonce to key.nonce. With that tree, many callers share one request to the cluster. */
	nonce_path?: string[];
}

/** The cluster has not signed the statement, or the statement is not about the expected runtime. */
export class StatementError extends Error {
	override name = 'StatementError';
}

const noGenerationID = '0'.repeat(64);

/** One version of the public key to which calls are encrypted. Each rotation of a policy’s keys adds a version. */
export interface RuntimeKey { key: Bytes; version: number }

/** What a statement must prove. The nonce is 64 random hexadecimal digits. */
interface Expected { cluster: string; runtime: string; nonce: string | undefined; minEpoch: number; minVersion: number }

const maxNoncePath = 32;

/** Returns the root of the tree that has this nonce as a leaf. Each step hashes the smaller value first. */
async function rootOf(nonce: string, path: string[] = []): Promise<string> {
	let node = nonce;
	for (const sibling of path.slice(0, maxNoncePath)) {
		const pair = [node, sibling].sort().map((hash) => parseHash(hash, 'a hash of nonces'));
		node = toHex(await sha256(concat(...pair)));
	}
	return node;
}

/**
 * Verifies that the cluster with this id has signed the statement for this runtime, and returns the runtime's key. A statement has no
 * date, because hosts set the nodes' clocks. Only a nonce shows that it is recent.
 */
export async function verifyKeyStatement(statement: KeyStatement, expected: Expected): Promise<RuntimeKey> {
	const { cluster, runtime, nonce, minEpoch, minVersion } = expected;
	const refusal = (why: string) => new StatementError(`the function host has no key signed by cluster ${cluster}: ${why}`);
	const identityKey = fromBase64(statement.identity_key);
	const k = statement.key;
	const publicKey = fromBase64(k.public_key);

	// 1. The cluster's id is a hash over its identity key, so the id authenticates that key.
	const clusterID = await sha256(encode(['claviger/cluster/v1', fromBase64(statement.manifest), identityKey]));
	if (!equal(clusterID, parseHash(cluster, 'a cluster id')) || k.cluster_id !== cluster) throw refusal('the statement is for another cluster');

	// 2. The statement is consistent, and the identity key has signed it.
	const policyHash = parseHash(k.policy_hash, 'a policy hash');
	if (!equal(await sha256(encode(['claviger/policy/v1', k.constraint])), policyHash)) throw refusal('the policy hash does not match the constraint');
	const signedFields = [
		'claviger/public-key/v1', clusterID, k.epoch, k.realm, k.constraint, policyHash, k.mutable, k.name, k.purpose,
		k.version.generation, k.version.counter, publicKey, k.recipient ?? '',
	];
	const generationID = k.version.generation_id ?? noGenerationID;
	if (generationID !== noGenerationID) signedFields.push(parseHash(generationID, 'a generation id'));
	if (k.nonce !== undefined) signedFields.push(parseHash(k.nonce, 'a nonce'), k.newest_counter ?? 0);
	const verifier = await withAlgorithm('Ed25519', () => crypto.subtle.importKey('raw', identityKey, 'Ed25519', false, ['verify']));
	if (!await crypto.subtle.verify('Ed25519', verifier, fromBase64(k.signature), encode(signedFields))) throw refusal('the signature does not verify');

	// 3. The key is the one for calls to this runtime, and the host cannot read it.
	const isKeyForCalls = k.name === 'functions/invoke' && k.purpose === 'x25519' && k.version.generation === 1;
	if (k.constraint !== runtime || !isKeyForCalls) throw refusal(`it is for ${k.name} of ${k.constraint}`);
	if (k.realm.endsWith('-debug')) throw refusal('it is for a debug enclave, which the host can read');

	// 4. It is the newest key. A revoked build may know an earlier one, and nodes from before a recovery do not know of later rotations.
	const version = k.version.counter;
	const hasMinEpoch = k.epoch >= minEpoch; // false if min_epoch is not a number
	if (!hasMinEpoch) throw refusal(`it is from epoch ${k.epoch}, but the deployment has min_epoch ${minEpoch}`);
	if (nonce !== undefined) {
		if (k.nonce === undefined) throw refusal('it has no nonce; ask the operator to upgrade the host, and check whether a gateway drops the query');
		if (k.nonce !== await rootOf(nonce, statement.nonce_path)) throw refusal('it was made for another request; the host may be replaying it');
		const newest = Math.max(k.newest_counter ?? Infinity, minVersion);
		if (version < newest) throw refusal(`it has version ${version}, but the keys were rotated to ${newest}`);
	}
	return { key: publicKey, version };
}
