// @ts-check
// The page of 'claviger console': the cluster and its policies. What waits stands above, and function hosts have a file of their own.
import { searches, showFunctions } from './functions.js';
import { ask, el, fill, Gone, keep, list, part, short, table, when } from './page.js';
import { showWaits } from './waits.js';

/** @typedef {{tee: string, measurement: string, rtmr?: string[], host_data?: string, pcrs?: Record<string, string>}} Build */
/** @typedef {Build & {slot: string, api_addr: string, voter: boolean, leader: boolean, lag?: number, tcb_status: string, level: number}} Member */
/** @typedef {{cluster_id: string, epoch: number, node_policy_version: number, node_policy: string[], log_size: number, log_root: string, ended?: boolean, majority?: boolean, survives_loss_of: number, members: Member[], firmware_risk?: FirmwareRisk}} Cluster */
/** @typedef {{since?: string, keys?: number, policies?: number, node_policy?: boolean, incomplete?: boolean, uncounted?: string[], unlisted?: string, lost?: string[], waiting?: string[]}} FirmwareRisk */
/** @typedef {{slot: string, answers: boolean, alone?: boolean, stuck?: boolean, node?: {disk?: string}, collateral_until?: string}} Health */
/** @typedef {{clause: string, alternative?: string, want: string, got: string}} Failure */
/** @typedef {Build & {tcb_status: string, last: string, releases: number, svn?: number, failures?: Failure[]}} Evidence */
/** @typedef {{lose: Evidence[], gain: Evidence[], keep: Evidence[], more: number, missing?: string[]}} Trial */
/** @typedef {{kind: string, statement: string, says: string[], signed: string[], rejected?: string[], expires?: string, accepts_backup?: boolean, time?: string, number?: number}} LifeEvent */
/** @typedef {{id: string, name: string, constraint: string, counter: number, retired: number, says: string[], history: LifeEvent[], open: LifeEvent[]}} Policy */
/** @typedef {{name: string, open: number, counter: number, accepted: number}} PolicyLine */

const refreshEvery = 15_000;
const lateAfter = 60_000; // an answer waits for as long as somebody has not typed the passphrase of their key
const day = 86_400_000;

/**
 * Tells builds apart: a measurement of firmware or of a paravisor is that of many.
 * @param {Build} b
 */
const code = (b) => el('span', '', `${b.tee} `, short(b.measurement),
	...[...(b.rtmr ?? []).slice(1, 3).map((value, i) => ({ name: `RTMR${i + 1}`, value })), { name: 'HOST_DATA', value: b.host_data ?? '' },
		...Object.entries(b.pcrs ?? {}).map(([n, value]) => ({ name: `PCR${n}`, value }))]
		.filter(({ value }) => /[^0]/.test(value)).flatMap(({ name, value }) => [` ${name} `, short(value)]));

/**
 * @param {string | undefined} until
 * @param {string} today
 */
function daysLeft(until, today) {
	if (!until) return el('span', 'bad', 'does not answer');
	const days = Math.floor((Date.parse(until) - Date.parse(today)) / day);
	return el('span', days < 7 ? 'bad' : '', days < 0 ? 'has run out' : `${days} days left`);
}

/**
 * @param {Member} m
 * @param {Health | undefined} h
 */
function role(m, h) {
	if (h?.node?.disk) return el('span', 'bad', h.node.disk === 'hangs' ? 'its disk hangs' : 'its disk has failed');
	if (m.leader) return 'leader';
	const fault = !m.voter ? 'does not vote' : h?.alone ? 'follows no leader' : h?.stuck ? 'takes no entries' : '';
	return fault ? el('span', 'bad', fault) : 'voter';
}

/** @param {FirmwareRisk | undefined} r */
function firmware(r) {
	const title = el('h3', '', 'After a firmware update');
	if (!r?.since) return [title, el('p', '', 'Not known: no node that answers counts what an update would end.')];
	return [title,
		r.keys ? el('p', 'bad', `Keys that are lost for good: at least ${r.keys}.`) : el('p', '', `None of the keys is lost that were counted since ${r.since.slice(0, 10)}.`),
		r.lost && list(r.lost),
		r.policies && el('p', '', `Policies whose VMs wait for approvers, and lose nothing: at least ${r.policies}.`),
		r.waiting && list(r.waiting),
		r.node_policy && el('p', '', 'Nodes wait for the operators, because the node policy names firmware by value.'),
		r.incomplete && el('p', 'bad', 'Some keys or policies are not counted, because a node had no room for more.'),
		r.uncounted && el('p', '', `Releases by ${r.uncounted.join(', ')} are not counted: no answer, or an older build.`),
		r.unlisted && el('p', 'bad', `Names are missing: ${r.unlisted}`),
	].flatMap((shown) => (shown ? [shown] : []));
}

async function showCluster() {
	/** @type {{cluster: Cluster, health: Health[], now: string}} */
	const { cluster: c, health, now: today } = await ask('/data/cluster');
	const leader = c.members.some((m) => m.leader), voters = c.members.filter((m) => m.voter).length;
	const state = c.ended ? el('strong', 'bad', 'ended by the operators')
		: c.majority === false ? el('strong', 'bad', 'THE MAJORITY IS GONE: no key is released')
		: leader ? el('strong', 'good', 'serving') : el('strong', 'bad', 'nobody leads at the moment');
	fill('cluster',
		el('h2', '', 'Cluster ', short(c.cluster_id)),
		el('p', '', state, `, epoch ${c.epoch}, ${voters} voters, which survive the loss of ${c.survives_loss_of}. ${c.log_size} entries in the log of key releases.`),
		table('Members', ['slot', 'role', 'behind by', 'code', 'TCB at admission', 'collateral'], c.members.map((m) => [
			m.slot, role(m, health.find((h) => h.slot === m.slot)), m.lag === undefined ? 'unknown' : String(m.lag),
			code(m), el('span', m.tcb_status === 'UpToDate' ? '' : 'bad', m.tcb_status), daysLeft(health.find((h) => h.slot === m.slot)?.collateral_until, today),
		])),
		el('h3', '', `Node policy, version ${c.node_policy_version}`), list(c.node_policy), ...firmware(c.firmware_risk));
}

async function showPolicies() {
	/** @type {{teams: {team: string, policies: PolicyLine[], problem?: string}[]}} */
	const { teams } = await ask('/data/policies');
	fill('policies', ...teams.flatMap((t) => [
		el('h2', '', `Policies of ${t.team}`),
		t.problem ? el('p', 'bad', t.problem) : table('', ['policy', 'waiting for approvals', 'statements', 'key counter'], t.policies.map((p) => {
			const open = keep(p.name, el('button', '', p.name));
			open.addEventListener('click', () => void guarded('policy', () => showPolicy(p.name)));
			return [open, p.open ? el('span', 'bad', String(p.open)) : 'none', String(p.accepted), String(p.counter)];
		})),
	]));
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
		list((w.failures ?? []).map((f) => `${f.alternative ?? ''} ${f.clause}: want ${f.want}, got ${f.got}`))))));
}

/** @param {string} name */
async function showPolicy(name) {
	/** @type {{policy: Policy, effects: Record<string, Trial>, effects_problem?: string}} */
	const { policy: p, effects, effects_problem: problem } = await ask(`/data/policies/${name}`);
	const waiting = p.open.map((o) => {
		const effect = effects[o.statement];
		return el('div', 'waiting', el('h3', '', `Waiting: ${o.kind}, until ${o.expires ?? ''}`), list(o.says),
			el('p', '', `Signed by ${o.signed.join(', ') || 'nobody'}.${o.rejected?.length ? ` Rejected by ${o.rejected.join(', ')}.` : ''}`),
			...(effect ? [affected('LOSES access', 'bad', effect.lose), affected('Gains access', 'good', effect.gain), affected('Keeps access', '', effect.keep),
				effect.missing ? el('p', 'bad', `No answer from ${effect.missing.join(', ')}: whoever got keys there may lose access, too.`)
					: effect.lose.length + effect.gain.length + effect.keep.length ? '' : 'Nobody has got keys of this policy since the nodes started.'] : []),
			el('p', '', 'To approve it: ', el('code', '', o.accepts_backup ? `claviger policy registers ${p.name} --accept-all BACKUP --key YOUR_KEY`
				: `claviger policy approve ${p.name} --proposal ${o.statement} --key YOUR_KEY`)));
	});
	fill('policy',
		el('h2', '', p.name), el('p', '', 'Ask for its keys with ', el('code', '', p.constraint)), list(p.says),
		...(problem ? [el('p', 'bad', problem)] : []), ...waiting,
		table('History', ['', 'when', 'what', 'signed by'], p.history.toReversed().map((e) => [String(e.number ?? ''), when(e.time), list([e.kind, ...e.says]), e.signed.join(', ')])));
}

/** Parts of the page that have been answered once. */
const answered = new Set();

/**
 * Shows a part. While there is no newer answer, the old one stays, and the page says so.
 * @param {string} id
 * @param {() => Promise<void>} show
 */
async function guarded(id, show) {
	const { dataset } = part(id), problem = part('problem');
	const old = (/** @type {string} */ why) => {
		dataset['old'] = `${dataset['at'] ? `No newer answer since ${dataset['at']}` : 'No answer yet'}${why}`;
	};
	const late = setTimeout(() => old(". The terminal of 'claviger console' may ask for your key."), lateAfter);
	let lost = '';
	try {
		await show();
		answered.add(id);
		delete dataset['old'];
		dataset['at'] = now();
	} catch (e) {
		const why = e instanceof Error ? e.message : String(e);
		if (e instanceof Gone) lost = why;
		old(lost ? '.' : `: ${why}`);
	}
	clearTimeout(late);
	if (problem.textContent !== lost) problem.textContent = lost;
	problem.hidden = !lost;
}

const now = () => `${new Date().toISOString().slice(11, 19)} UTC`;

async function waits() {
	try {
		await showWaits(answered.has('cluster') && answered.has('hosts') && !document.querySelector('[data-old]'));
		part('time').textContent = `As of ${now()}`;
	} catch { // guarded has said why
		const summary = part('summary'), text = 'No answer. What follows is old.';
		if (summary.textContent !== text) summary.textContent = text;
		summary.className = 'bad';
	}
}

/**
 * Shows a part again and again. One that does not answer holds up no other.
 * @param {string} id
 * @param {() => Promise<void>} show
 */
async function follow(id, show) {
	await guarded(id, show);
	await waits();
	setTimeout(() => void follow(id, show), refreshEvery);
}

// The address has the secret, so links inside the page would lose it.
part('parts').append(...[['hosts', 'Hosts'], ['calls', 'Calls'], ['projects', 'Projects'], ['cluster', 'Cluster'], ['policies', 'Policies']].map(([id = '', name = '']) => {
	const go = el('button', '', name);
	go.addEventListener('click', () => {
		part(id).tabIndex = -1;
		part(id).focus();
	});
	return go;
}));
searches((show) => void guarded('found', show));
await Promise.all([follow('cluster', showCluster), follow('hosts', showFunctions), follow('policies', showPolicies)]);
const first = document.querySelector('#policies button');
if (first instanceof HTMLElement) first.click();
document.body.dataset['ready'] = 'yes';
