// A worker that keeps notes. A Hono app works in the same place: export default app.
// It checks no permissions, so every caller that project.yaml allows can read and write all notes.
export default {
	async fetch(request, env) {
		const name = new URL(request.url).pathname.slice(1);
		if (name === '') {
			const { keys } = await env.NOTES.list();
			return Response.json({ greeting: env.GREETING, notes: keys.map((key) => key.name) });
		}
		if (request.method === 'PUT') {
			await env.NOTES.put(name, await request.arrayBuffer());
			return new Response(null, { status: 204 });
		}
		if (request.method !== 'GET') return new Response('use GET or PUT\n', { status: 405, headers: { allow: 'GET, PUT' } });
		const note = await env.NOTES.get(name, 'arrayBuffer');
		return note === null ? new Response('no such note\n', { status: 404 }) : new Response(note);
	},
};
