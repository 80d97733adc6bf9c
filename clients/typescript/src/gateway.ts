// Requests that may pass a proxy or a load balancer. Errors have no password of a URL.

/** An address without its login and its query. It is not parsed, because a password may have any sign. */
const shown = (url: string): string => url.replace(/^([a-z]+:\/\/)?.*@/is, '$1xxxxx@').replace(/[?#].*/s, '');

/** Is fetch, whose own errors quote the URL. */
export async function send(by: typeof fetch, url: string, init: RequestInit): Promise<Response> {
	try {
		return await by(url, init);
	} catch (e) {
		if (!(e instanceof TypeError) || !url.includes('@')) throw e;
		throw new TypeError(`the request to ${shown(url)} failed: fetch does not support a login in the URL; send it as a header with the fetch option`);
	}
}

const isPage = (response: Response): boolean => response.headers.get('Content-Type')?.startsWith('text/html') === true;

/** Says whether a response can be the server's answer. A gateway may send its login page with the status 200. */
export const answered = (response: Response): boolean => response.ok && !isPage(response);

/** Names a redirect after which a POST has failed. Pages cannot see its status, and so cannot refuse it beforehand. */
export function redirect(response: Response): string | undefined {
	if (!response.redirected || response.status !== 405 && !isPage(response)) return undefined;
	return `the request was redirected to ${shown(response.url)}, which can turn a POST into a GET: use the new address`;
}

/** Describes a response that is not in the server's own format. */
export function explain(response: Response, otherwise: string): string {
	const { status } = response;
	if (status === 502 || status === 503) return 'a gateway got no response from the upstream server';
	if (status === 504) return 'a gateway timed out waiting for the upstream server';
	if (status === 401 || status === 407) return 'a gateway requires a login';
	if (status === 413) return 'the request is too large for a gateway';
	if (status >= 300 && status < 400) return `the response is a redirect to ${shown(response.headers.get('Location') ?? 'another URL')}: use the new address`;
	return isPage(response) ? 'the response is a web page from a gateway or another server: check the URL' : otherwise;
}
