package examples

import (
	"fmt"
	"sync"
	"testing"
)

type auction struct{ Auction, Seller string }
type bid struct{ Bidder string }

func TestAuction(t *testing.T) {
	t.Parallel()
	p := deploy(t, "auction")
	a := call[auction](p, "open", "a boat", 100)
	p.want(`{"item":"a boat","reserve":100,"bids":0,"open":true,"outcome":null}`, "look", a.Auction)
	ada, bob, eve := call[bid](p, "bid", a.Auction, 300), call[bid](p, "bid", a.Auction, 250), call[bid](p, "bid", a.Auction, 300)

	// While the auction is open, no call reveals a bid.
	p.want(`{"item":"a boat","reserve":100,"bids":3,"open":true,"outcome":null}`, "look", a.Auction)
	p.refused("not over", "won", a.Auction, ada.Bidder)
	p.refused("only the seller", "close", a.Auction, ada.Bidder)
	p.refused("only the seller", "close", a.Auction, a.Auction)
	p.refused("the reserve is 100", "bid", a.Auction, 99)
	p.refused("whole number", "bid", a.Auction, 300.5)
	p.refused("whole number", "bid", a.Auction, "400")
	p.refused("no such auction", "bid", "x", 300)

	// The earliest of the highest bids wins, and pays the second price. Closing twice changes nothing, and later bids are refused.
	end := call[map[string]any](p, "close", a.Auction, a.Seller)
	if again := call[map[string]any](p, "close", a.Auction, a.Seller); fmt.Sprint(end) != fmt.Sprint(again) {
		t.Errorf("closed again: %v, before %v", again, end)
	}
	p.refused("the auction is over", "bid", a.Auction, 900)
	p.want(`{"won":true,"price":300}`, "won", a.Auction, ada.Bidder)
	for _, loser := range []string{bob.Bidder, eve.Bidder, a.Seller, a.Auction, ""} {
		p.want(`{"won":false}`, "won", a.Auction, loser)
	}
	// The outcome reveals only the price and a random identifier of the winner.
	if outcome, ok := end["outcome"].(map[string]any); ok {
		delete(outcome, "winner")
	}
	const want = "map[bids:3 item:a boat open:false outcome:map[price:300 sold:true] reserve:100]"
	if got := fmt.Sprint(end); got != want {
		t.Errorf("the end says %s, want %s", got, want)
	}
}

func TestReserve(t *testing.T) {
	t.Parallel()
	p := deploy(t, "auction")
	one, none := call[auction](p, "open", "a", 100), call[auction](p, "open", "b", 0)
	ada := call[bid](p, "bid", one.Auction, 1000)
	p.refused("only the seller", "close", one.Auction, none.Seller)
	call[any](p, "close", one.Auction, one.Seller)
	p.want(`{"won":true,"price":100}`, "won", one.Auction, ada.Bidder) // a single bid pays the reserve
	p.want(`{"item":"b","reserve":0,"bids":0,"open":false,"outcome":{"sold":false}}`, "close", none.Auction, none.Seller)
	p.refused("whole number", "open", "c", -1)
	p.refused("1 to 1000 characters", "open", "", 1)
}

// Concurrent bids are all counted.
func TestBidsAtOnce(t *testing.T) {
	t.Parallel()
	const bidders = 16
	p := deploy(t, "auction")
	a := call[auction](p, "open", "a boat", 1)
	var all sync.WaitGroup
	for i := range bidders {
		all.Go(func() { call[bid](p, "bid", a.Auction, 100+i) })
	}
	all.Wait()
	end := call[struct {
		Bids    int
		Outcome struct{ Price int }
	}](p, "close", a.Auction, a.Seller)
	if end.Bids != bidders || end.Outcome.Price != 100+bidders-2 {
		t.Errorf("after %d bids up to %d: %+v; want all counted, and the second highest as the price", bidders, 100+bidders-1, end)
	}
}
