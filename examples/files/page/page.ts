// The page of the worker in ../index.js. Every request is sealed here; see clients/typescript.

import { CallError, Client, HostError, outcomeOf, type Deployment } from '../../../clients/typescript/src/index.js';

/** Only the owner gets readers. */
interface SharedFile { id: string; name: string; size: number; parts: number; partSize: number; owner: string; complete: boolean; readers?: string[] }

/** setting.json, beside the page. The cluster's id decides whom the page trusts, so it has to come with the page. */
interface Setting { host: string; cluster: string; deployment: Deployment }

const $ = <T extends HTMLElement>(selector: string, within: ParentNode = document): T => within.querySelector(selector) as T;
const copyOf = (template: string) => $<HTMLTemplateElement>(template).content.cloneNode(true) as DocumentFragment;

let worker: Client | undefined;
let secret = '';

async function connect(): Promise<Client> {
	const setting = await (await fetch('setting.json')).json() as Setting;
	// The host could undo a "take back" with older data. memory makes the client refuse that.
	const memory = { load: () => localStorage.getItem('files'), save: (text: string) => { localStorage.setItem('files', text); } };
	return new Client({ ...setting, memory });
}

async function send(method: string, path: string, body: BodyInit | null = null): Promise<Response> {
	worker ??= await connect();
	const response = await worker.fetch(path, { method, body, headers: { authorization: `Bearer ${secret}` } });
	if (!response.ok) throw new Error(`Refused: ${(await response.text()).trim()}.`);
	return response;
}

function say(text: string, bad = false): void {
	$('#status').textContent = text;
	$('#status').className = bad ? 'bad' : '';
}

function explain(e: unknown): string {
	const text = e instanceof Error ? e.message : String(e);
	const unknown = (e instanceof CallError || e instanceof HostError) && outcomeOf(e) === 'unknown';
	return unknown ? `${text}. The change may have happened: press Refresh.` : text;
}

/** Does what the user has asked for, and then shows the files as they are. */
async function act(doing: string, work: () => Promise<string>): Promise<void> {
	const disable = (disabled: boolean) => { document.querySelectorAll<HTMLButtonElement>('button, #upload').forEach((b) => { b.disabled = disabled; }); };
	disable(true);
	say(doing);
	try {
		const done = await work();
		await showFiles();
		say(done);
	} catch (e) {
		await showFiles().catch(() => undefined); // the first error is the one to tell
		say(explain(e), true);
	} finally {
		disable(false);
	}
}

async function upload(source: File): Promise<string> {
	const file = await (await send('POST', '/files', JSON.stringify({ name: source.name, size: source.size }))).json() as SharedFile;
	for (let n = 0; n < file.parts; n++) {
		say(`Sending part ${n + 1} of ${file.parts}…`);
		await send('PUT', `/files/${file.id}/parts/${n}`, source.slice(n * file.partSize, (n + 1) * file.partSize));
	}
	return `${file.name} is stored.`;
}

async function download(file: SharedFile): Promise<string> {
	const parts: Blob[] = [];
	for (let n = 0; n < file.parts; n++) {
		say(`Getting part ${n + 1} of ${file.parts}…`);
		parts.push(await (await send('GET', `/files/${file.id}/parts/${n}`)).blob());
	}
	// With this type, a stranger's HTML never runs as a part of this site.
	const href = URL.createObjectURL(new Blob(parts, { type: 'application/octet-stream' }));
	Object.assign(document.createElement('a'), { href, download: file.name }).click();
	setTimeout(() => { URL.revokeObjectURL(href); }, 60_000);
	return `${file.name} is downloaded.`;
}

const change = (method: string, path: string, done: string) => void act('Saving…', () => send(method, path).then(() => done));

function card(file: SharedFile): DocumentFragment {
	const item = copyOf('#file'), path = `/files/${file.id}`, mine = file.readers !== undefined;
	const size = file.size < 1 << 20 ? `${Math.ceil(file.size / 1024)} KiB` : `${(file.size / (1 << 20)).toFixed(1)} MiB`;
	$('h2', item).textContent = file.name;
	$('.note', item).textContent = `${size}, ${mine ? 'yours' : `from ${file.owner}`}${file.complete ? '' : ', not complete'}`;
	$('.download', item).hidden = !file.complete;
	$('.download', item).onclick = () => void act('Getting…', () => download(file));
	$('.remove', item).textContent = mine ? 'Delete' : 'Remove from my list';
	$('.remove', item).onclick = () => {
		if (!mine) change('DELETE', `${path}/readers/${$('#address').textContent}`, `${file.name} is removed from your list.`);
		else if (confirm(`Delete ${file.name} for everybody?`)) change('DELETE', path, `${file.name} is deleted.`);
	};
	for (const reader of file.readers ?? []) {
		const row = copyOf('#reader');
		$('code', row).textContent = reader;
		$('button', row).onclick = () => { change('DELETE', `${path}/readers/${reader}`, 'The share is taken back. Copies that were downloaded stay.'); };
		$('ul', item).append(row);
	}
	const address = $<HTMLInputElement>('input', item);
	$('form', item).hidden = !mine || !file.complete;
	$('form', item).onsubmit = (event) => {
		event.preventDefault();
		change('PUT', `${path}/readers/${address.value.trim()}`, `${file.name} is shared.`);
	};
	return item;
}

async function showFiles(): Promise<void> {
	const files: SharedFile[] = [];
	for (let cursor: string | undefined = ''; cursor !== undefined;) {
		const page = await (await send('GET', `/files?cursor=${encodeURIComponent(cursor)}`)).json() as { files: SharedFile[]; cursor?: string };
		files.push(...page.files);
		cursor = page.cursor;
	}
	$('#files').replaceChildren(...files.sort((a, b) => a.name.localeCompare(b.name)).map(card));
	$('#none').hidden = files.length > 0;
}

$('#new').onclick = () => {
	const value = Array.from(crypto.getRandomValues(new Uint8Array(32)), (b) => b.toString(16).padStart(2, '0')).join('');
	Object.assign($('#secret'), { type: 'text', value });
	say('This is your new secret. Save it before you press Open, because nobody can recover it.');
};

$('#enter').onsubmit = (event) => {
	event.preventDefault();
	secret = $<HTMLInputElement>('#secret').value.trim();
	void act('Opening…', async () => {
		$('#address').textContent = (await (await send('GET', '/me')).json() as { address: string }).address;
		$('#enter').hidden = true;
		$('#home').hidden = false;
		return '';
	});
};

$('#upload').onchange = () => {
	const input = $<HTMLInputElement>('#upload'), source = input.files?.[0];
	if (source !== undefined) void act('Sending…', () => upload(source)).then(() => { input.value = ''; });
};

$('#refresh').onclick = () => void act('Asking…', () => Promise.resolve(''));

document.body.dataset.ready = 'yes';
