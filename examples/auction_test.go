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
	p := deployExample(t, "auction")
	a := mustCall[auction](p, "open", "a boat", 100)
	p.wantResult(`{"item":"a boat","reserve":100,"bids":0,"open":true,"outcome":null}`, "look", a.Auction)
	ada := mustCall[bid](p, "bid", a.Auction, 300)
	bob := mustCall[bid](p, "bid", a.Auction, 250)
	eve := mustCall[bid](p, "bid", a.Auction, 300)

	// While the auction is open, no call reveals a bid.
	p.wantResult(`{"item":"a boat","reserve":100,"bids":3,"open":true,"outcome":null}`, "look", a.Auction)
	p.wantException("not over", "won", a.Auction, ada.Bidder)
	p.wantException("only the seller", "close", a.Auction, ada.Bidder)
	p.wantException("only the seller", "close", a.Auction, a.Auction)
	p.wantException("the reserve is 100", "bid", a.Auction, 99)
	p.wantException("whole number", "bid", a.Auction, 300.5)
	p.wantException("whole number", "bid", a.Auction, "400")
	p.wantException("no such auction", "bid", "x", 300)

	// The earliest of the highest bids wins, and pays the second price. Closing twice changes nothing, and later bids are refused.
	end := mustCall[map[string]any](p, "close", a.Auction, a.Seller)
	if again := mustCall[map[string]any](p, "close", a.Auction, a.Seller); fmt.Sprint(end) != fmt.Sprint(again) {
		t.Errorf("the second close returned %v, want the result of the first, %v", again, end)
	}
	p.wantException("the auction is over", "bid", a.Auction, 900)
	p.wantResult(`{"won":true,"price":300}`, "won", a.Auction, ada.Bidder)
	for _, loser := range []string{bob.Bidder, eve.Bidder, a.Seller, a.Auction, ""} {
		p.wantResult(`{"won":false}`, "won", a.Auction, loser)
	}
	// The outcome reveals only the price and a random identifier of the winner.
	if outcome, ok := end["outcome"].(map[string]any); ok {
		delete(outcome, "winner")
	}
	const want = "map[bids:3 item:a boat open:false outcome:map[price:300 sold:true] reserve:100]"
	if got := fmt.Sprint(end); got != want {
		t.Errorf("close returned %s, want %s", got, want)
	}
}

func TestReserve(t *testing.T) {
	t.Parallel()
	p := deployExample(t, "auction")
	one, none := mustCall[auction](p, "open", "a", 100), mustCall[auction](p, "open", "b", 0)
	ada := mustCall[bid](p, "bid", one.Auction, 1000)
	p.wantException("only the seller", "close", one.Auction, none.Seller)
	mustCall[any](p, "close", one.Auction, one.Seller)
	p.wantResult(`{"won":true,"price":100}`, "won", one.Auction, ada.Bidder) // a single bid pays the reserve
	p.wantResult(`{"item":"b","reserve":0,"bids":0,"open":false,"outcome":{"sold":false}}`, "close", none.Auction, none.Seller)
	p.wantException("whole number", "open", "c", -1)
	p.wantException("1 to 1000 characters", "open", "", 1)
}

// Concurrent bids are all counted.
func TestBidsAtOnce(t *testing.T) {
	t.Parallel()
	const bidders = 16
	p := deployExample(t, "auction")
	a := mustCall[auction](p, "open", "a boat", 1)
	var all sync.WaitGroup
	for i := range bidders {
		all.Go(func() { mustCall[bid](p, "bid", a.Auction, 100+i) })
	}
	all.Wait()
	end := mustCall[struct {
		Bids    int
		Outcome struct{ Price int }
	}](p, "close", a.Auction, a.Seller)
	if end.Bids != bidders || end.Outcome.Price != 100+bidders-2 {
		t.Errorf("after %d bids up to %d: %+v; want all counted, and the second highest as the price", bidders, 100+bidders-1, end)
	}
}
