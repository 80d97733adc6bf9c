// @ts-check
// The policies of the teams, and what their open changes would do.
import { code } from './cluster.js';
import { ask, count, el, facts, fill, link, list, part, prose, route, short, table, when } from './page.js';

/** @typedef {import('./cluster.js').Build} Build */
/** @typedef {{clause: string, alternative?: string, want: string, got: string}} Failure */
/** @typedef {Build & {tcb_status: string, last: string, releases: number, svn?: number, failures?: Failure[]}} Evidence */
/** @typedef {{lose: Evidence[], gain: Evidence[], keep: Evidence[], more: number, missing?: string[]}} Trial */
/** @typedef {{kind: string, statement: string, says: string[], signed: string[], rejected?: string[], expires?: string, accepts_backup?: boolean, time?: string, number?: number}} LifeEvent */
/** @typedef {{id: string, name: string, constraint: string, counter: number, retired: number, says: string[], document: {certificates?: {dns?: string[], lifetime?: string}}, history: LifeEvent[], open: LifeEvent[]}} Policy */
/** @typedef {{versions: {counter: number, state: string, holders: string[]}[], more_holders?: number, uses: (Build & {counter: number, day: string})[]}} Inventory */
/** @typedef {{list: {name: string, version: number, size?: number, time?: string, writers?: string[], deleted?: boolean}[], warning?: string}} Secrets */
/** @typedef {{id: string, name: string, open: number, counter: number, accepted: number}} PolicyLine */

let first = '', shown = '';

/** The policy in the address, or else the first one that waits for approvals. */
const chosen = () => route().item || first;

export async function showPolicies() {
	/** @type {{teams: {team: string, policies: PolicyLine[] | null, problem?: string}[]}} */
	const { teams } = await ask('/data/policies');
	const all = teams.flatMap((t) => t.policies ?? []);
	first = (all.find((p) => p.open) ?? all[0])?.name ?? '';
	fill('policies', teams.length ? '' : el('div', 'card', el('p', '', 'Policies are shown to the members of their team and to their approvers. Start the console with your team and your SSH key:'),
		el('pre', '', el('code', '', 'claviger console --team TEAM --key ~/.ssh/id_ed25519'))),
	...teams.flatMap((t) => [
		el('h2', '', `Team ${t.team}`),
		t.problem ? el('p', 'bad', t.problem) : !t.policies?.length ? el('p', 'card quiet', 'The team has no policy that your key may read.')
			: table('', ['policy', 'open changes', 'statements', 'key version'], t.policies.map((p) => [
				link(`policies/${p.name}`, p.name), p.open ? el('span', 'care', String(p.open)) : 'none', String(p.accepted), String(p.counter)])),
	]));
}

export async function showChosenPolicy() {
	const name = chosen();
	if (name !== shown) { // another policy must not stay under this address
		part('policy').replaceChildren();
		delete part('policy').dataset['at'];
	}
	shown = name;
	if (name) await showPolicy(name);
}

/**
 * @param {string} title
 * @param {string} look
 * @param {Evidence[]} evidence
 */
function affected(title, look, evidence) {
	if (!evidence.length) return '';
	return el('div', '', el('strong', look, title), el('ul', '', ...evidence.map((w) => el('li', '', code(w),
		`${w.svn === undefined ? '' : `, security version ${w.svn}`}, TCB ${w.tcb_status}, releases: ${w.releases}, the last at ${when(w.last)}`,
		list((w.failures ?? []).map((f) => prose(`${f.alternative ?? ''} ${f.clause}: want ${f.want}, got ${f.got}`)))))));
}

const measurement = /\b([A-Z][A-Z0-9_]+|enclave) ([0-9a-f]{64,})\b/g;

/** @param {string} line */
const measurementsOf = (line) => [...line.match(measurement) ?? []];

/**
 * The measurements of the one build that a line replaces, or is replaced by. That build has the same registers, and most values in common.
 * A comparison with several builds at once would call a new combination of their values unchanged.
 * @param {string} line
 * @param {string[]} says
 */
function nearestBuild(line, says) {
	const opposite = line.startsWith('allows ') ? 'revokes ' : line.startsWith('revokes ') ? 'allows ' : '', own = measurementsOf(line);
	const registers = (/** @type {string[]} */ build) => build.map((m) => m.split(' ')[0]).join();
	const common = (/** @type {string[]} */ build) => build.filter((m) => own.includes(m)).length;
	return says.filter((other) => opposite && other.startsWith(opposite)).map(measurementsOf)
		.filter((build) => registers(build) === registers(own)).sort((a, b) => common(b) - common(a))[0] ?? [];
}

/**
 * The lines of a change. If it replaces a build, each measurement gets a line, and those that differ are marked.
 * @param {string[]} says
 * @param {boolean} whole Approvers must see whole hashes.
 */
export function changeList(says, whole) {
	return list(says.map((line) => {
		const other = nearestBuild(line, says);
		if (!other.length) return whole ? line : prose(line);
		const pieces = line.split(measurement); // text, name, value, text, and so on
		return el('span', '', ...pieces.map((piece, i) => {
			if (i % 3 !== 1) return i % 3 ? '' : piece;
			const value = pieces[i + 1] ?? '';
			return other.includes(`${piece} ${value}`) ? el('div', 'quiet', `${piece} `, short(value), ' unchanged')
				: el('div', '', el('mark', '', `${piece} differs`), ' ', whole ? el('code', '', value) : short(value));
		}));
	}));
}

/**
 * The builds that got keys of a counter. Counter 0 stands for secrets and certificates.
 * @param {Inventory} inventory
 * @param {number} counter
 */
function builds(inventory, counter) {
	const uses = inventory.uses.filter((u) => u.counter === counter).toReversed();
	return uses.length ? list(uses.map((u) => el('span', '', `last on ${u.day}: `, code(u)))) : 'none';
}

/** @param {Inventory} inventory */
const versionTable = (inventory) => [
	table('', ['version', 'state', 'holders', 'builds that got keys'], inventory.versions.toReversed().map((v) => [
		`Version ${v.counter}`, el('span', v.state === 'disabled' ? 'word care' : 'word', v.state), v.holders.length ? list(v.holders.map(prose)) : 'none', builds(inventory, v.counter)])),
	inventory.more_holders ? el('p', 'care', `${inventory.more_holders} more holders are not shown.`) : ''];

/** @param {Secrets} secrets */
const secretTable = (secrets) => [secrets.warning ? el('p', 'bad', secrets.warning) : '',
	secrets.list.length ? table('', ['name', 'version', 'size', 'written', 'signed by'], secrets.list.map((s) => [
		s.name, String(s.version), s.deleted ? el('span', 'care', 'deleted') : count(s.size ?? 0, 'byte', 'bytes'), when(s.time), list((s.writers ?? []).map(prose))]))
		: el('p', 'card quiet', 'The policy has no secrets.')];

/** @param {string} name */
async function showPolicy(name) {
	/** @type {{policy: Policy, effects: Record<string, Trial>, effects_problem?: string, inventory?: Inventory, inventory_problem?: string, secrets?: Secrets, secrets_problem?: string, same_cluster: string}} */
	const { policy: p, effects, effects_problem: problem, inventory, inventory_problem: noInventory, secrets, secrets_problem: noSecrets, same_cluster: sameCluster }
		= await ask(`/data/policies/${name.split('/').map(encodeURIComponent).join('/')}`);
	if (name !== chosen()) return; // a later answer counts
	const waiting = p.open.map((o) => {
		const effect = effects[o.statement];
		return el('div', 'card waiting', el('h3', '', `Waiting: ${o.kind}, until ${o.expires ?? ''}`), changeList(o.says, true),
			el('p', '', prose(`Signed by ${o.signed.join(', ') || 'nobody'}.${o.rejected?.length ? ` Rejected by ${o.rejected.join(', ')}.` : ''}`)),
			...(effect ? [affected('LOSES access', 'bad', effect.lose), affected('Gains access', 'good', effect.gain), affected('Keeps access', '', effect.keep),
				effect.missing ? el('p', 'bad', `No answer from ${effect.missing.join(', ')}: workloads that obtained keys there may also lose access.`)
					: effect.lose.length + effect.gain.length + effect.keep.length ? '' : 'No workload has obtained keys of this policy since the nodes started.'] : []),
			el('p', 'label', 'To approve it'), el('pre', '', el('code', '', o.accepts_backup ? `claviger policy registers ${p.name} --accept-all BACKUP --key YOUR_KEY${sameCluster}`
				: `claviger policy approve ${p.name} --proposal ${o.statement} --key YOUR_KEY${sameCluster}`)));
	});
	fill('policy',
		el('h2', '', p.name), el('div', 'card', list(p.says.map(prose)), el('p', 'label', 'Constraint for requesting its keys'), el('pre', '', el('code', '', p.constraint))),
		...(problem ? [el('p', 'bad', problem)] : []), ...waiting,
		el('h2', '', 'Key versions'), ...(inventory ? versionTable(inventory) : [el('p', 'card quiet', `The holders are not shown: ${noInventory ?? ''}`)]),
		el('h2', '', 'Secrets'), ...(secrets ? secretTable(secrets) : [el('p', 'card quiet', `The secrets are not shown: ${noSecrets ?? ''}`)]),
		el('h2', '', 'Certificates'), el('div', 'card', facts({ 'DNS names': p.document.certificates?.dns?.join(', ') ?? 'none', Lifetime: p.document.certificates?.lifetime ?? '24h' }),
			...(inventory ? [el('p', 'label', 'Builds that got certificates or secrets'), builds(inventory, 0)] : []),
			el('p', 'quiet', 'The cluster keeps no list of certificates. The view ', link('activity', 'Activity'), ' has the newest ones.')),
		el('h2', '', 'History'), table('', ['statement', 'when', 'what', 'signed by'], p.history.toReversed().map((e) => [`${e.number ?? ''} ${e.kind}`, when(e.time), changeList(e.says, false), prose(e.signed.join(', '))])));
}
