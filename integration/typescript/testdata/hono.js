// The app of TestHonoApp. It knows nothing of Claviger.
import { Hono } from 'hono';
import { env } from 'hono/adapter';
import { bearerAuth } from 'hono/bearer-auth';
import { compress } from 'hono/compress';
import { getCookie, setCookie } from 'hono/cookie';
import { sign, verify } from 'hono/jwt';
import { streamSSE } from 'hono/streaming';

const app = new Hono();
let routerAtStart;

app.use('/files/*', (c, next) => bearerAuth({ token: env(c).TOKEN })(c, next));
app.put('/files/:name', async (c) => {
	await c.env.NOTES.put(c.req.param('name'), await c.req.arrayBuffer(), { metadata: { type: c.req.header('content-type') } });
	c.executionCtx.waitUntil(c.env.NOTES.put('last', c.req.param('name')));
	return c.body(null, 204);
});
app.get('/files/:name', async (c) => {
	const { value, metadata } = await c.env.NOTES.getWithMetadata(c.req.param('name'), 'stream');
	return value === null ? c.notFound() : c.body(value, 200, { 'content-type': metadata.type });
});
app.get('/last', async (c) => c.text(await c.env.NOTES.get('last')));
app.post('/login', async (c) => {
	setCookie(c, 'session', await sign({ user: (await c.req.parseBody()).user }, c.env.TOKEN, 'HS256'));
	setCookie(c, 'theme', 'dark');
	return c.redirect('/me');
});
app.get('/me', async (c) => c.text(`${c.env.GREETING} ${(await verify(getCookie(c, 'session'), c.env.TOKEN, 'HS256')).user}`));
app.get('/events', (c) => streamSSE(c, async (stream) => {
	for (const data of ['one', 'two']) {
		await stream.writeSSE({ data });
		await stream.sleep(1000);
	}
}));
app.get('/large', compress(), (c) => c.text('x'.repeat(5000)));
app.get('/router', (c) => c.text(routerAtStart));
Promise.resolve().then(() => {}).then(() => {}).then(() => app.get('/late', (c) => c.text('a late route')));

const { fetch } = app;
app.fetch = (...args) => {
	routerAtStart = app.router.name; // it gets a longer name when it is built
	return fetch(...args);
};
export default app;
