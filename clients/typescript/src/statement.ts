// The cluster's signed word about the key of a function runtime. Whoever carries it, such as the function host, cannot change it.

import { concat, equal, fromBase64, hash, sha256, type Bytes } from './bytes.js';
import { encode } from './cbor.js';

/** What the function host relays. */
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
	};
}

/** The statement is not the cluster's, or not about the runtime that was asked for. */
export class StatementError extends Error {
	override name = 'StatementError';
}

const zero = '0'.repeat(64);

/** One version of the key that calls are sealed to. Each rotation of a policy’s keys adds one. */
export interface RuntimeKey { key: Bytes; version: number }

/** Returns the key that only the runtime has, if the cluster with that id says so. A statement has no date: least is the oldest version to take. */
export async function runtimeKey(s: KeyStatement, cluster: string, runtime: string, least = 1): Promise<RuntimeKey> {
	const refuse = (why: string) => new StatementError(`the function host has no key signed by cluster ${cluster}: ${why}`);
	const identity = fromBase64(s.identity_key), k = s.key, raw = fromBase64(k.public_key);
	const id = await sha256(encode(['claviger/cluster/v1', fromBase64(s.manifest), identity]));
	if (!equal(id, hash(cluster, 'a cluster id')) || k.cluster_id !== cluster) throw refuse('the statement is for another cluster');
	const policy = hash(k.policy_hash, 'a policy hash');
	if (!equal(await sha256(encode(['claviger/policy/v1', k.constraint])), policy)) throw refuse('the policy hash does not match the constraint');
	const fields = ['claviger/public-key/v1', id, k.epoch, k.realm, k.constraint, policy, k.mutable, k.name, k.purpose,
		k.version.generation, k.version.counter, raw, k.recipient ?? ''];
	const generation = k.version.generation_id ?? zero;
	if (generation !== zero) fields.push(hash(generation, 'a generation id'));
	const key = await crypto.subtle.importKey('raw', identity, 'Ed25519', false, ['verify']);
	if (!await crypto.subtle.verify('Ed25519', key, fromBase64(k.signature), encode(fields))) throw refuse('the signature does not verify');
	if (k.constraint !== runtime || k.name !== 'functions/invoke' || k.purpose !== 'x25519' || k.version.generation !== 1) {
		throw refuse(`it is for ${k.name} of ${k.constraint}`);
	}
	if (k.realm.endsWith('-debug')) throw refuse('it is for a debug enclave, which the host can read');
	if (k.version.counter < least) {
		throw refuse(`it has version ${k.version.counter}, but the keys were rotated to ${least}; ask the operator to update the host and check that it reaches the cluster`);
	}
	return { key: concat(raw), version: k.version.counter };
}
