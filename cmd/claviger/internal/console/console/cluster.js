// @ts-check
// The cluster and its members.
import { ask, count, el, facts, fill, link, list, prose, short, table } from './page.js';

/** @typedef {{tee: string, measurement: string, rtmr?: string[], host_data?: string, pcrs?: Record<string, string>}} Build */
/** @typedef {Build & {slot: string, api_addr: string, voter: boolean, leader: boolean, lag?: number, tcb_status: string, level: number}} Member */
/** @typedef {{cluster_id: string, epoch: number, node_policy_version: number, node_policy: string[], log_size: number, log_root: string, ended?: boolean, majority?: boolean, survives_loss_of: number, members: Member[], firmware_risk?: FirmwareRisk, moves?: Moves}} Cluster */
/** @typedef {{key?: string, left?: number, count?: number}} Moves */
/** @typedef {{since?: string, keys?: number, policies?: number, node_policy?: boolean, incomplete?: boolean, uncounted?: string[], unlisted?: string, lost?: string[], waiting?: string[]}} FirmwareRisk */
/** @typedef {{slot: string, answers: boolean, alone?: boolean, stuck?: boolean, node?: {disk?: string}, collateral_until?: string}} Health */

const day = 86_400_000;

/**
 * Tells builds apart: a measurement of firmware or of a paravisor is that of many. On AWS, it is one of the PCRs.
 * @param {Build} b
 */
export const code = (b) => el('span', 'build', b.tee.startsWith('nitro') ? el('span', '', b.tee) : el('span', '', `${b.tee} `, short(b.measurement)),
	...[...(b.rtmr ?? []).slice(1, 3).map((value, i) => ({ name: `RTMR${i + 1}`, value })), { name: 'HOST_DATA', value: b.host_data ?? '' },
		...Object.entries(b.pcrs ?? {}).map(([n, value]) => ({ name: `PCR${n}`, value }))]
		.filter(({ value }) => /[^0]/.test(value)).flatMap(({ name, value }) => [' ', el('span', '', `${name} `, short(value))]));

/**
 * @param {string | undefined} until
 * @param {string} today
 */
function daysLeft(until, today) {
	if (!until) return 'unknown';
	const days = Math.floor((Date.parse(until) - Date.parse(today)) / day);
	return el('span', days < 7 ? 'bad' : '', days < 0 ? 'expired' : `${days} days left`);
}

/**
 * @param {Member} m
 * @param {Health | undefined} h
 */
function role(m, h) {
	if (!h?.answers) return el('span', 'bad', 'does not answer');
	if (h.node?.disk) return el('span', 'bad', h.node.disk === 'hangs' ? 'its disk hangs' : 'its disk has failed');
	if (m.leader) return el('span', 'good', 'leader');
	const fault = !m.voter ? 'does not vote' : h.alone ? 'follows no leader' : h.stuck ? 'not replicating' : '';
	return fault ? el('span', 'bad', fault) : el('span', 'good', 'voter');
}

/** @param {Moves} m */
const moves = ({ key, left = 0, count: made = 0 }) => el('div', 'card',
	key && left ? '' : el('p', key ? 'bad' : '', `${key ? 'The join key is used up' : 'There is no join key'}. A node that restarts on another machine needs a ticket from the operators.`),
	facts({ ...(key ? { 'Join key': short(key), 'Moves left': String(left) } : {}), 'Moves so far': String(made) }));

/** @param {FirmwareRisk | undefined} r */
function firmware(r) {
	const title = el('h2', '', 'After a firmware update');
	if (!r?.since) return [title, el('p', '', 'Unknown: no reachable node tracks which keys depend on firmware.')];
	return [title,
		r.keys ? el('p', 'bad', `Keys that would be permanently lost: at least ${r.keys}.`) : el('p', '', `An update affects none of the keys released since ${r.since.slice(0, 10)}.`),
		r.lost && list(r.lost),
		r.policies && el('p', '', `Policies whose VMs would wait for approval, without data loss: at least ${r.policies}.`),
		r.waiting && list(r.waiting),
		r.node_policy && el('p', '', 'Nodes would wait for the operators, because the node policy pins the firmware measurement.'),
		r.incomplete && el('p', 'bad', 'Some keys or policies are not counted, because a node reached its tracking limit.'),
		r.uncounted && el('p', '', `Releases by ${r.uncounted.join(', ')} are not counted: no answer, or an older build.`),
		r.unlisted && el('p', 'bad', `Names are missing: ${r.unlisted}`),
	].flatMap((shown) => (shown ? [shown] : []));
}

/**
 * @param {Cluster} c
 * @param {Health[]} health
 */
function state(c, health) {
	if (c.ended) return el('p', 'figure bad', 'Ended by the operators');
	if (c.majority === false) return el('p', 'figure bad', 'Quorum lost');
	if (c.majority || !c.members.some((m) => m.leader)) return el('p', 'figure bad', 'No leader');
	const well = health.every((h) => h.answers && !h.alone && !h.stuck && !h.node?.disk);
	return el('p', well ? 'figure good' : 'figure care', well ? 'Serving' : 'Serving, degraded');
}

/** @param {...(Node | string)} children */
const tile = (...children) => fill('cluster-tile', el('div', 'card', el('h2', '', link('cluster', 'Cluster')), ...children));

export async function showCluster() {
	/** @type {Promise<{cluster: Cluster, health: Health[], now: string, operators: string[], threshold: number}>} */
	const answer = ask('/data/cluster');
	answer.catch(() => tile(el('p', 'figure bad', 'No answer')));
	const { cluster: c, health, now: today, operators, threshold } = await answer;
	const answering = `${health.filter((h) => h.answers).length} of ${count(c.members.length, 'node answers', 'nodes answer')}.`;
	const spare = c.majority !== undefined || c.ended ? 'No key is released.' : c.survives_loss_of ? `The cluster survives the loss of ${c.survives_loss_of}.` : 'The next loss stops the cluster.';
	const figures = { Epoch: String(c.epoch), Voters: String(c.members.filter((m) => m.voter).length), Log: count(c.log_size, 'entry', 'entries'), Id: el('code', '', c.cluster_id) };
	tile(state(c, health), el('p', 'quiet', `${answering} ${spare}`));
	fill('cluster',
		el('div', 'card', state(c, health), el('p', '', `${answering} ${spare}`), facts(figures)),
		el('h2', '', 'Nodes'),
		table('', ['node', 'state', 'replication lag', 'collateral', 'TCB at admission', 'code'], c.members.map((m) => {
			const h = health.find(({ slot }) => slot === m.slot);
			return [`Node ${m.slot}`, role(m, h), m.lag === undefined || !h?.answers ? 'unknown' : count(m.lag, 'entry', 'entries'), daysLeft(h?.collateral_until, today),
				el('span', m.tcb_status === 'UpToDate' ? '' : 'bad', m.tcb_status), code(m)];
		})),
		el('h2', '', 'Operators'), el('div', 'card', el('p', '', `${threshold} of ${operators.length} must sign a change of the cluster.`), list(operators.map((key) => el('code', '', key)))),
		el('h2', '', 'Rescheduling to other machines'), moves(c.moves ?? {}),
		el('h2', '', `Node policy, version ${c.node_policy_version}`), el('div', 'card', list(c.node_policy.map(prose))), ...firmware(c.firmware_risk));
}
