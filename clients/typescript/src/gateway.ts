// Helpers for HTTP requests that may pass through a gateway, such as a proxy or a load balancer. Their errors never contain the
// password in a URL.

/** Hides the credentials and removes the query of a URL. It does not parse the URL, because a password may contain any character. */
const redactURL = (url: string): string => url.replace(/^([a-z]+:\/\/)?.*@/is, '$1xxxxx@').replace(/[?#].*/s, '');

/** Calls a fetch function. The errors of fetch quote the URL, so this replaces them if the URL may contain credentials. */
export async function fetchRedacted(fetchFunction: typeof fetch, url: string, init: RequestInit): Promise<Response> {
	try {
		return await fetchFunction(url, init);
	} catch (e) {
		if (!(e instanceof TypeError) || !url.includes('@')) throw e;
		throw new TypeError(`the request to ${redactURL(url)} failed: fetch does not support a login in the URL; send it as a header with the fetch option`);
	}
}

const isWebPage = (response: Response): boolean => response.headers.get('Content-Type')?.startsWith('text/html') === true;

/** Reports whether a response can be a success from the server itself. A gateway may send its login page with the status 200. */
export const isSuccess = (response: Response): boolean => response.ok && !isWebPage(response);

/**
 * Returns a description if a redirect is the likely reason why a POST has failed. A web page cannot see the status of a redirect, so the
 * client cannot refuse in advance those that turn a POST into a GET.
 */
export function describeRedirect(response: Response): string | undefined {
	const looksLikeGET = response.status === 405 || isWebPage(response);
	if (!response.redirected || !looksLikeGET) return undefined;
	return `the request was redirected to ${redactURL(response.url)}, which can turn a POST into a GET: use the new address`;
}

/** Describes a response that is not in the server's own format. It returns fallback if it does not recognise the cause. */
export function describeGatewayError(response: Response, fallback: string): string {
	const { status } = response;
	if (status === 502 || status === 503) return 'a gateway got no response from the upstream server';
	if (status === 504) return 'a gateway timed out waiting for the upstream server';
	if (status === 401 || status === 407) return 'a gateway requires a login';
	if (status === 413) return 'the request is too large for a gateway';
	if (status >= 300 && status < 400) {
		const location = response.headers.get('Location') ?? 'another URL';
		return `the response is a redirect to ${redactURL(location)}: use the new address`;
	}
	return isWebPage(response) ? 'the response is a web page from a gateway or another server: check the URL' : fallback;
}
