// A sealed-bid auction: the highest bid wins and pays the second highest (Vickrey). Nobody sees a bid before the end,
// the seller included, and nobody ever sees a losing one. Whoever trusts this code needs to trust neither the seller nor
// the machine that runs it.

const most = 1000; // bids in one auction

const secret = () => crypto.randomUUID();

// badge is what everybody may know of a secret: enough to recognise it, and of no use to anybody else.
async function badge(value) {
	if (typeof value !== 'string') throw new TypeError('a secret must be a string');
	const digest = new Uint8Array(await crypto.subtle.digest('SHA-256', new TextEncoder().encode(`auction/${value}`)));
	return Array.from(digest.slice(0, 16), (b) => b.toString(16).padStart(2, '0')).join('');
}

function price(amount, name) {
	if (!Number.isSafeInteger(amount) || amount < 0) {
		throw new TypeError(`${name} must be a whole number in the smallest unit of the currency, such as cents`);
	}
	return amount;
}

async function load(id) {
	const auction = typeof id === 'string' && id !== '' ? await kv.get(`auction/${id}`, 'json') : null;
	if (auction === null) throw new Error('there is no such auction');
	return auction;
}

const save = (id, auction) => kv.put(`auction/${id}`, JSON.stringify(auction));

const shown = ({ item, reserve, bids, outcome }) => ({ item, reserve, bids: bids.length, open: outcome === null, outcome });

// open starts an auction. The reserve is the lowest price that the seller takes, and everybody sees it. The id is for the
// bidders; the secret stays with the seller.
export async function open(item, reserve) {
	if (typeof item !== 'string' || item === '' || item.length > 1000) throw new TypeError('an item must have 1 to 1000 characters');
	const id = secret(), seller = secret();
	await save(id, { item, reserve: price(reserve, 'the reserve'), seller: await badge(seller), bids: [], outcome: null });
	return { auction: id, seller };
}

// look says what everybody may know: the number of bids, but none of them.
export async function look(id) {
	return shown(await load(id));
}

// bid is final. Its secret proves later that the bid won.
export async function bid(id, amount) {
	const auction = await load(id);
	if (auction.outcome !== null) throw new Error('the auction is over');
	if (price(amount, 'a bid') < auction.reserve) throw new RangeError(`the reserve is ${auction.reserve}`);
	if (auction.bids.length >= most) throw new RangeError('the auction has reached its bid limit');
	const bidder = secret();
	auction.bids.push({ bidder: await badge(bidder), amount });
	await save(id, auction);
	return { bidder };
}

// close ends the auction, once. Of equal bids the earliest wins. All bids are forgotten but for the price.
export async function close(id, seller) {
	const auction = await load(id);
	if (await badge(seller) !== auction.seller) throw new Error('only the seller can end an auction');
	if (auction.outcome === null) {
		const [first, second] = auction.bids.toSorted((a, b) => b.amount - a.amount); // stable: the earliest of equals is first
		auction.outcome = first === undefined ? { sold: false }
			: { sold: true, winner: first.bidder, price: second?.amount ?? auction.reserve };
		auction.bids = auction.bids.map(() => null);
		await save(id, auction);
	}
	return shown(auction);
}

// won tells a bidder, and nobody else, whether the bid won.
export async function won(id, bidder) {
	const { outcome } = await load(id);
	if (outcome === null) throw new Error('the auction is not over');
	return outcome.sold && outcome.winner === await badge(bidder) ? { won: true, price: outcome.price } : { won: false };
}
