package apptest

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger"
)

// The program's last answer is recent, but its newest version is gone before the program has requested that key.
func TestCallsFollowAVersionThatWasJustWithdrawn(t *testing.T) {
	withdrawals := map[string]func(*pairSite){
		"disabled": func(p *pairSite) { p.policy.Disable() },
		"retired":  func(p *pairSite) { mustSucceed(p.t, p.policy.Retire()) },
	}
	calls := map[string]func(p *pairSite, oldFile []byte){
		"Sign":     func(p *pairSite, _ []byte) { p.wantSigner("a signature", p.keySet(), p.sign(), 0) },
		"Seal":     func(p *pairSite, _ []byte) { mustGet(p.owner.Seal(p.t.Context(), nil, nil))(p.t) },
		"old file": func(p *pairSite, oldFile []byte) { p.wantDecrypt("an old file", oldFile, claviger.ErrForeign) },
		"new file": func(p *pairSite, _ []byte) {
			file := mustGet(p.owner.Encrypt(p.t.Context(), "inbox", []byte(order)))(p.t)
			p.wantDecrypt("a file whose sender has seen the rotation first", file, nil)
		},
	}
	for how, withdraw := range withdrawals {
		for name, call := range calls {
			t.Run(how+"/"+name, func(t *testing.T) {
				withPairs(t, func(p *pairSite, _ *hostNetwork) {
					oldFile := p.encrypt()
					p.policy.Rotate()
					withdraw(p)
					call(p, oldFile)
				})
			})
		}
	}
}

func TestPublicKeysFollowAVersionThatIsDisabledDuringTheCall(t *testing.T) {
	withPairs(t, func(p *pairSite, network *hostNetwork) {
		oldJWS := p.sign()
		time.Sleep(leaseTime)
		release := network.delayReplies()
		var set []byte
		var err error
		var call sync.WaitGroup
		call.Go(func() { set, err = p.outsider.JWKS(p.t.Context(), p.address()) })
		synctest.Wait() // the node has answered with version 1
		p.policy.Rotate()
		p.policy.Disable()
		release()
		call.Wait()
		mustSucceed(p.t, err)
		p.wantSigner("an old signature", set, oldJWS, -1)
		p.wantSigner("a new signature", set, p.sign(), 0)
	})
}
