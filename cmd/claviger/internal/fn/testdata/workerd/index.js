// The worker that runs in workerd and here. The header X-Case chooses the case.
import { cases, generators } from './cases.js';
import { generatedCase } from './generated.js';
import './messages.js';
import './exchanges.js';
import './streams.js';
import './crypto.js';
import './text.js';

const caseOf = (name) => cases.get(name) ?? generatedCase(name);

export default {
	fetch(request, env, ctx) {
		const name = decodeURIComponent(request.headers.get('x-case'));
		if (name !== 'list') return caseOf(name).handle(request, env, ctx);
		const length = Number(new URL(request.url).searchParams.get('draws'));
		const names = [...cases.keys(), ...[...generators.keys()].flatMap((kind) => Array.from({ length }, (_, i) => `generated ${kind} ${i}`))];
		return Response.json(names.map((name) => ({ name, method: 'GET', path: '/', ...caseOf(name).request })), { headers: { 'x-value': '1' } });
	},
};
