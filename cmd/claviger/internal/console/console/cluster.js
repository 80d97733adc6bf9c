// @ts-check
// The view of the cluster and its nodes, and their tiles in the overview.
import { byId, definitionList, el, fetchData, formatCount, link, list, shortID, table, updateSection, withShortIDs } from './page.js';

/** @typedef {{tee: string, measurement: string, rtmr?: string[], host_data?: string, pcrs?: Record<string, string>}} Build */
/** @typedef {Build & {slot: string, api_addr: string, voter: boolean, leader: boolean, lag?: number, tcb_status: string, level: number, admitted_index: number}} Member */
/**
 * @typedef {object} Cluster
 * @property {{grade: 'healthy' | 'degraded' | 'down'}} verdict That of 'claviger cluster status'.
 * @property {string} cluster_id
 * @property {number} epoch
 * @property {number} node_policy_version
 * @property {string[]} node_policy
 * @property {number} log_size
 * @property {string} log_root
 * @property {boolean} [ended]
 * @property {boolean} [majority] Present only while the cluster has no leader. It is false if too few voters are left for a quorum.
 * @property {number} survives_loss_of
 * @property {boolean} [leave_on_stop]
 * @property {{nodes?: number, workloads?: number}} [machines]
 * @property {number} [unconfirmed_policies]
 * @property {number} [closed_policies]
 * @property {string} [lone_voter] The slot of the only voter, if there are several slots.
 * @property {Member[]} members
 * @property {FirmwareRisk} [firmware_risk]
 * @property {Moves} [moves]
 */
/** @typedef {{key?: string, left?: number, count?: number}} Moves The join key, and how often nodes were and can still be rescheduled with it. */
/**
 * @typedef {object} FirmwareRisk The keys and policies that a firmware update would affect.
 * @property {string} [since]
 * @property {number} [keys]
 * @property {number} [policies]
 * @property {boolean} [node_policy]
 * @property {boolean} [incomplete]
 * @property {string[]} [uncounted]
 * @property {string} [unlisted]
 * @property {string[]} [lost]
 * @property {string[]} [waiting]
 */
/** @typedef {{slot: string, answers: boolean, alone?: boolean, stuck?: boolean, node?: {disk?: string, release?: string}, collateral_until?: string}} Health */
/** @typedef {{operators: string[], threshold: number, operator_names?: Record<string, string>, names_advice?: string}} Operators */

const dayMs = 86_400_000;

/**
 * Displays what identifies a build. Many builds share the measurement of their firmware or paravisor, so it adds RTMR1, RTMR2, HOST_DATA
 * and the PCRs, unless they are zero. On AWS it omits the measurement, which is one of the PCRs.
 * @param {Build} build
 */
export function describeBuild({ tee, measurement, rtmr, host_data: hostData, pcrs }) {
	const platform = tee.startsWith('nitro') ? el('span', '', tee) : el('span', '', `${tee} `, shortID(measurement));
	const registers = [
		{ name: 'RTMR1', value: rtmr?.[1] ?? '' },
		{ name: 'RTMR2', value: rtmr?.[2] ?? '' },
		{ name: 'HOST_DATA', value: hostData ?? '' },
		...Object.entries(pcrs ?? {}).map(([n, value]) => ({ name: `PCR${n}`, value })),
	];
	const result = el('span', 'build', platform);
	for (const { name, value } of registers) {
		const isZero = /^0*$/.test(value);
		if (!isZero) result.append(' ', el('span', '', `${name} `, shortID(value)));
	}
	return result;
}

/**
 * @param {string | undefined} until
 * @param {string} now
 */
function daysLeft(until, now) {
	if (!until) return 'unknown';
	const days = Math.floor((Date.parse(until) - Date.parse(now)) / dayMs);
	return el('span', days < 7 ? 'bad' : '', days < 0 ? 'expired' : `${days} days left`);
}

/**
 * @param {Member} member
 * @param {Health | undefined} health
 */
function nodeState(member, health) {
	if (!health?.answers && !member.voter && member.admitted_index) return el('span', 'bad', 'stopped, without a vote');
	if (!health?.answers) return el('span', 'bad', 'does not answer');
	if (health.node?.disk) return el('span', 'bad', health.node.disk === 'hangs' ? 'its disk hangs' : 'its disk has failed');
	if (member.leader) return el('span', 'good', 'leader');
	if (!member.voter) return el('span', 'bad', 'does not vote');
	if (health.alone) return el('span', 'bad', 'follows no leader');
	if (health.stuck) return el('span', 'bad', 'not replicating');
	return el('span', 'good', 'voter');
}

/**
 * @param {Member[]} members
 * @param {Health[]} allHealth
 * @param {string} now
 */
function nodeTable(members, allHealth, now) {
	const rows = members.map((member) => {
		const health = allHealth.find(({ slot }) => slot === member.slot);
		return [
			`Node ${member.slot}`,
			nodeState(member, health),
			member.lag !== undefined && health?.answers ? formatCount(member.lag, 'entry', 'entries') : 'unknown',
			daysLeft(health?.collateral_until, now),
			el('span', member.tcb_status === 'UpToDate' ? '' : 'bad', member.tcb_status),
			health?.node?.release ?? 'unknown',
			describeBuild(member),
		];
	});
	return table('', ['node', 'state', 'replication lag', 'collateral', 'TCB at admission', 'release', 'code'], rows);
}

/** @param {Operators} data */
function operatorsCard({ operators, threshold, operator_names: names, names_advice: advice }) {
	return el('div', 'card',
		el('p', '', `${threshold} of ${operators.length} must sign a change of the cluster.`),
		list(operators.map((key) => el('span', '', el('strong', '', names?.[key] ?? ''), ' ', el('code', '', key)))),
		names ? el('p', 'quiet', 'The keys are verified. The names come from the cluster folder.') : '',
		advice ? el('p', 'quiet', advice) : '');
}

/** @param {Moves} moves */
function reschedulingCard({ key, left = 0, count = 0 }) {
	const consequence = 'A node that restarts on another machine needs a ticket from the operators.';
	const card = el('div', 'card');
	if (!key) card.append(el('p', '', `There is no join key. ${consequence}`));
	else if (!left) card.append(el('p', 'bad', `The join key is used up. ${consequence}`));

	/** @type {Record<string, Node | string>} */
	const aboutKey = key ? { 'Join key': shortID(key), 'Moves left': String(left) } : {};
	card.append(definitionList({ ...aboutKey, 'Moves so far': String(count) }));
	return card;
}

/** @param {FirmwareRisk | undefined} risk */
function describeFirmwareRisk(risk) {
	if (!risk?.since) return [el('p', '', 'Unknown: no reachable node tracks which keys depend on firmware.')];
	const parts = [];
	if (risk.keys) parts.push(el('p', 'bad', `Keys that would be permanently lost: at least ${risk.keys}.`));
	else parts.push(el('p', '', `An update affects none of the keys released since ${risk.since.slice(0, 10)}.`));
	if (risk.lost) parts.push(list(risk.lost));
	if (risk.policies) parts.push(el('p', '', `Policies whose VMs would wait for approval, without data loss: at least ${risk.policies}.`));
	if (risk.waiting) parts.push(list(risk.waiting));
	if (risk.node_policy) parts.push(el('p', '', 'Nodes would wait for the operators, because the node policy pins the firmware measurement.'));
	if (risk.incomplete) parts.push(el('p', 'bad', 'Some keys or policies are not counted, because a node reached its tracking limit.'));
	if (risk.uncounted) parts.push(el('p', '', `Releases by ${risk.uncounted.join(', ')} are not counted: no answer, or an older build.`));
	if (risk.unlisted) parts.push(el('p', 'bad', `Names are missing: ${risk.unlisted}`));
	return parts;
}

/**
 * @param {Cluster} cluster
 * @param {boolean} isWeak
 */
function clusterState(cluster, isWeak) {
	if (cluster.ended) return el('p', 'figure bad', 'Ended by the operators');
	if (cluster.majority === false) return el('p', 'figure bad', 'Quorum lost');
	if (cluster.majority || !cluster.members.some((member) => member.leader)) return el('p', 'figure bad', 'No leader');
	if (cluster.closed_policies) return el('p', 'figure bad', 'Policies closed');
	if (cluster.verdict.grade !== 'healthy') return el('p', 'figure care', 'Serving, degraded');
	return isWeak ? el('p', 'figure care', 'Serving, but weak') : el('p', 'figure good', 'Serving');
}

/** @param {Cluster} cluster */
function describeFaultTolerance(cluster) {
	if (cluster.majority !== undefined || cluster.ended) return 'No key is released.';
	if (cluster.survives_loss_of) return `The cluster survives the loss of ${cluster.survives_loss_of}.`;
	if (cluster.lone_voter) return `Only node ${cluster.lone_voter} votes, so new writes are on one disk.`;
	return 'The next loss stops the cluster.';
}

/** @param {Cluster} cluster */
function describeRepairs(cluster) {
	if (!cluster.unconfirmed_policies) return '';
	const waiting = formatCount(cluster.unconfirmed_policies, 'policy awaits', 'policies await');
	return el('p', 'bad', `${waiting} the repair after a restore. Closed, and releasing nothing: ${cluster.closed_policies ?? 0}.`);
}

/** @param {number | undefined} count */
const describeListed = (count) => (count ? `${count} listed` : el('span', 'care', 'any'));

/** @param {...(Node | string)} children */
const updateTile = (...children) => updateSection('cluster-tile', el('div', 'card', el('h2', '', link('cluster', 'Cluster')), ...children));

/**
 * Shows which software releases the nodes run, and when the first collateral expires.
 * @param {Health[]} health
 * @param {string} now
 */
function updateNodesTile(health, now) {
	const answering = health.filter((h) => h.answers);
	const releaseOf = (/** @type {Health} */ h) => h.node?.release ?? 'unknown';
	const releases = [...new Set(answering.map(releaseOf))];
	const nodesWith = (/** @type {string} */ release) => {
		const slots = answering.filter((h) => releaseOf(h) === release).map((h) => h.slot);
		return `${slots.length > 1 ? 'nodes' : 'node'} ${slots.join(', ')}`;
	};
	const [firstExpiry] = answering.flatMap((h) => h.collateral_until ?? []).sort((a, b) => Date.parse(a) - Date.parse(b));
	updateSection('nodes-tile', el('div', 'card',
		el('h2', '', link('cluster', 'Nodes')),
		releases.length > 1 ? el('p', 'figure care', 'Mixed releases') : el('p', 'figure', `Release ${releases[0] ?? 'unknown'}`),
		el('p', 'quiet', ...releases.map((release) => `${releases.length > 1 ? `${release} on` : 'On'} ${nodesWith(release)}. `),
			firstExpiry ? el('span', '', 'Collateral: ', daysLeft(firstExpiry, now), '.') : '')));
}

export async function showCluster() {
	/** @type {Promise<Operators & {cluster: Cluster, name: string, health: Health[], now: string, weak?: boolean, node_policy_weaknesses?: string[]}>} */
	const answer = fetchData('/data/cluster');
	answer.catch(() => updateTile(el('p', 'figure bad', 'No answer')));
	const { cluster, health, name, now, weak = false, node_policy_weaknesses: weaknesses = [], ...operators } = await answer;
	byId('cluster-name').textContent = `· ${name}`;

	const answering = health.filter((h) => h.answers).length;
	const summary = `${answering} of ${formatCount(cluster.members.length, 'node answers', 'nodes answer')}. ${describeFaultTolerance(cluster)}`;
	const figures = definitionList({
		Name: name,
		Epoch: String(cluster.epoch),
		Voters: String(cluster.members.filter((member) => member.voter).length),
		'Leave on stop': cluster.leave_on_stop ? 'on' : 'off',
		'Machines for nodes': describeListed(cluster.machines?.nodes),
		'Machines for workloads': describeListed(cluster.machines?.workloads),
		Log: formatCount(cluster.log_size, 'entry', 'entries'),
		Id: el('code', '', cluster.cluster_id),
	});
	updateTile(clusterState(cluster, weak), el('p', 'quiet', summary));
	updateNodesTile(health, now);
	updateSection('cluster',
		el('div', 'card', clusterState(cluster, weak), el('p', '', summary), describeRepairs(cluster), figures),
		el('h2', '', 'Nodes'),
		nodeTable(cluster.members, health, now),
		el('h2', '', 'Operators'),
		operatorsCard(operators),
		el('h2', '', 'Rescheduling to other machines'),
		reschedulingCard(cluster.moves ?? {}),
		el('h2', '', `Node policy, version ${cluster.node_policy_version}`),
		el('div', 'card', ...weaknesses.map((text) => el('p', 'warning', text)), list(cluster.node_policy.map(withShortIDs))),
		el('h2', '', 'After a firmware update'),
		...describeFirmwareRisk(cluster.firmware_risk));
}
