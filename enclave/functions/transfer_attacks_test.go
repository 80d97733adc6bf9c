package functions

import (
	"bytes"
	"crypto/ed25519"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/transfer"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// sendRawOrder signs and sends a move order directly, as an owner could who does not follow the protocol.
func sendRawOrder(r *rotatingSite, do string, o wire.MoveOrder) (*wire.ReplyMessage, error) {
	runtime := r.target.Runtime
	m := must(wire.SignOrder(r.owner, runtime, wire.Session(r.firstHost().currentSession()), wire.OrderMessage{Do: do, Project: "p", Move: &o}))
	sealed, opener, err := mail.SealRequest(must(mail.ParseRecipient(r.firstHost().PublicKey())), wire.OrderInfo(runtime), nil, must(wire.Codec.Marshal(m)))
	if err != nil {
		return nil, err
	}
	reply := must(wire.OpenReply(opener, must(r.firstHost().Order(r.t.Context(), sealed))))
	return reply, reply.Err()
}

func (s *twoSites) exportPage(m *client.Move) (page []byte) {
	s.requireNoError(json.Unmarshal(must(sendRawOrder(s.old, wire.OrderExport, wire.MoveOrder{Copy: m.Old.Name, Cursor: m.New.Cursor})).Value, &page))
	return page
}

// The owner sees all pages and cursors of a move. They must reveal neither callers' results and invocation ids, nor code keys.
func TestOwnerReadsNoResultsOrCodeKeys(t *testing.T) {
	for _, runtime := range []string{testRuntime, policyRuntime} {
		synctest.Test(t, func(t *testing.T) {
			s := withSecondSite(t, newRotatingSite(t, false), runtime)
			c := s.old.client("p", "v1")
			var codeKey []byte
			s.requireNoError(json.Unmarshal([]byte(mustCall(t, c, "codeKey")), &codeKey))
			secrets := [][]byte{codeKey, []byte("for the caller")}
			for range 2 { // large enough that a cursor points at a result
				id := must(c.Start(t.Context(), "echo", args(strings.Repeat("for the caller", 50_000))))
				secrets = append(secrets, id[:])
				synctest.Wait()
			}
			for m := must(s.beginMove()); m.New.Role == client.RoleArriving; m = must(s.inspectMove()) {
				page := s.exportPage(m)
				for i, secret := range secrets {
					if bytes.Contains(page, secret) || bytes.Contains(m.New.Cursor, secret) {
						t.Errorf("on the way to %s, the owner reads secret %d", runtime, i)
					}
				}
				must(sendRawOrder(s.new, wire.OrderImport, wire.MoveOrder{Copy: m.New.Name, Page: page}))
			}
		})
	}
}

// An owner who forges pages cannot import code keys, the private data of code, or the host's own records.
// A forged entry of ordinary kv data is accepted only in a move between different runtimes.
func TestOwnerPlantsNothingForCode(t *testing.T) {
	for _, runtime := range []string{testRuntime, policyRuntime} {
		synctest.Test(t, func(t *testing.T) {
			s := withSecondSite(t, newRotatingSite(t, false), runtime)
			code, key := wire.HashCode([]byte("v1")), make([]byte, records.KeySize)
			receive := must(s.inspectMove())
			for _, data := range []string{client.DataCode, client.DataSealed, client.DataNone} {
				if receive.Begin(t.Context(), []byte("v1"), client.Settings{Data: data}) == nil {
					t.Fatalf("the new site accepted a move with data: %s, want a refusal", data)
				}
			}
			m := must(s.beginMove())
			plant := func(place string) error {
				page := transfer.Page{Last: true, ProjectKey: key, Entries: []transfer.Entry{{Key: []byte(place), Value: key}}}
				_, err := sendRawOrder(s.new, wire.OrderImport, wire.MoveOrder{Copy: m.New.Name, Page: must(wire.Codec.Marshal(page))})
				return err
			}
			for _, place := range []string{string(records.CodeKeyCopy(code)), records.PrefixCode + string(code[:]) + "/k", records.KeyCode, "v/9", "j/1", "l/", "secret/a b"} {
				if plant(place) == nil {
					t.Fatalf("%s imported the forged entry %q, want a refusal", runtime, place)
				}
			}
			if err := plant("u/k"); (err == nil) != (runtime == policyRuntime) {
				t.Errorf("%s, import of a forged kv entry: %v, want success only in another runtime", runtime, err)
			}
		})
	}
}

// A project cannot be frozen for a move while it has a data promise, private data of some code, or pending calls that another
// runtime could not read.
func TestDataOfCodeDoesNotMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := withSecondSite(t, newRotatingSite(t, false), testRuntime)
		expectFreezeRefused := func(why string) {
			t.Helper()
			m := must(s.inspectMove())
			if _, err := sendRawOrder(s.old, wire.OrderFreeze, wire.MoveOrder{Copy: m.Old.Name, ID: "x"}); err == nil || !strings.Contains(err.Error(), why) {
				t.Errorf("want the freeze refused with %q, got: %v", why, err)
			}
			if _, err := sendRawOrder(s.old, wire.OrderExport, wire.MoveOrder{Copy: m.Old.Name}); err == nil {
				t.Error("a copy that is not frozen exported a page")
			}
		}
		s.old.deployNext("p", "own", client.Settings{Data: client.DataNone})
		expectFreezeRefused("data: none")
		mustCall(t, s.old.deployNext("p", "own", client.Settings{Data: client.DataCode}), "put", "k", "v")
		expectFreezeRefused("data: code")
		s.old.deployNext("p", "v1", client.Settings{})
		expectFreezeRefused(client.HashCode([]byte("own")).String() + " has private data")
		s.old.deployNext("p", "v1", client.Settings{Discards: []client.CodeHash{client.HashCode([]byte("own"))}})
		must(s.old.client("p", "v1").Start(t.Context(), "wait", args()))
		s.old.awaitPausedCall()
		expectFreezeRefused("pending asynchronous calls")
		s.old.resumeCall()
		synctest.Wait()
		s.requireNoError(s.moveProject())
		s.old, s.new = s.new, s.old // the project is now at the other site, so that becomes the source
		s.old.deployNext("p", "v1", client.Settings{Data: client.DataSealed})
		expectFreezeRefused("data: sealed")
	})
}

// The destination of a move refuses a page that is truncated, repeated or out of order.
func TestPagesAreImportedOnceAndInOrder(t *testing.T) {
	for _, runtime := range []string{testRuntime, policyRuntime} {
		synctest.Test(t, func(t *testing.T) {
			s := withSecondSite(t, newRotatingSite(t, false), runtime)
			s.fillProject()
			m := must(s.beginMove())
			first := s.exportPage(m)
			importsPage := func(page []byte) bool {
				_, err := sendRawOrder(s.new, wire.OrderImport, wire.MoveOrder{Copy: m.New.Name, Page: page})
				return err == nil
			}
			if importsPage(first[:len(first)-1]) || !importsPage(first) || importsPage(first) {
				t.Fatal("want the first page refused when truncated, accepted when whole, and refused when repeated")
			}
			second := s.exportPage(must(s.inspectMove()))
			s.requireNoError(must(s.inspectMove()).Back(t.Context()))
			m = must(s.beginMove())
			if importsPage(second) {
				t.Error("the second page was accepted without the first")
			}
		})
	}
}

// The untrusted hosts withhold one request of a move, which the owner then undoes. Delivering that request to both sites during
// the next move changes nothing.
func TestKeptRequestsOfAMoveChangeNothing(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	for n, more := 0, true; more; n++ {
		synctest.Test(t, func(t *testing.T) {
			s := withSecondSite(t, newRotatingSite(t, false), testRuntime)
			s.fillProject()
			left := n
			var path string
			var kept []byte
			s.network = func(to http.RoundTripper, r *http.Request) (*http.Response, error) {
				if left--; left != -1 {
					return to.RoundTrip(r)
				}
				path, kept = r.URL.Path, must(io.ReadAll(r.Body))
				return nil, errNoAnswer
			}
			_ = s.moveProject() // request n is withheld here, or while the move is undone below
			for done := false; !done; {
				m, err := s.inspectMove()
				if done = err == nil && m.Back(t.Context()) == nil; done && m.New.Role == client.RoleArrived {
					s.network = nil
					must(m.To.DeleteCopy(t.Context(), m.Owner, "p", m.New.Name))
				}
			}
			more = kept != nil
			s.network = nil
			if !more {
				return
			}
			mustCall(t, s.old.client("p", "v1"), "put", "a", "newer")
			want := s.readContents(s.old)
			s.moveFirstPage()
			for _, r := range []*rotatingSite{s.old, s.new} {
				r.firstHost().Handler().ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, path, bytes.NewReader(kept)))
			}
			s.requireNoError(s.moveProject())
			s.checkContents(s.new, want)
			expectRefusal(t, s.old.client("p", "v1"), client.CodeElsewhere, "echo")
		})
	}
}

// A project is frozen and moved while a call is paused between its read and its write. The call, and a later order to set a secret at the
// old site, are both reported as not having happened.
func TestCallThatOutlastsAFreezeStoresNothing(t *testing.T) {
	betweenSites(t, func(t *testing.T, s *twoSites) {
		failed := make(chan error)
		go func() {
			_, err := s.old.client("p", "v1").Call(t.Context(), "addSlowly", args("k"))
			failed <- err
		}()
		s.old.awaitPausedCall()
		s.requireNoError(s.moveProject())
		s.old.resumeCall()
		if err := <-failed; client.OutcomeOf(err) != client.OutcomeNotHappened {
			t.Errorf("call that overlaps the freeze: %v, want OutcomeNotHappened", err)
		}
		if err := s.old.putSecret("LATE", "x"); client.OutcomeOf(err) != client.OutcomeNotHappened {
			t.Errorf("a secret for the frozen copy: %v, want OutcomeNotHappened", err)
		}
	})
}

// Every release parses the stored deployment before it serves, replaces or deletes a project. A frozen copy's record does not
// parse as a deployment, so releases without moves cannot use it.
func TestEarlierHostsCannotUseACopyThatMoves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := withSecondSite(t, newRotatingSite(t, false), testRuntime)
		must(s.beginMove())
		s.old.editStore("p", func(tx *persist.Tx) error {
			raw, _, err := tx.Get([]byte(records.KeyDeployment))
			if _, perr := wire.DecodeOpen[wire.Deployment](raw); perr == nil {
				t.Error("the frozen copy's record parses as a plain deployment")
			}
			return err
		})
	})
}

// The untrusted host could redirect a deletion that names no copy, so the runtime refuses it from a client of any revision.
func TestHostCannotStripADeletionOfItsCopy(t *testing.T) {
	betweenSites(t, func(t *testing.T, s *twoSites) {
		m := must(wire.SignOrder(s.old.owner, testRuntime, wire.Session(s.old.firstHost().currentSession()), wire.OrderMessage{Do: wire.OrderDelete, Project: "p"}))
		for _, reader := range []uint64{wire.Speaks, wire.OldestRuntime - 1} {
			m.Reader, m.Invocation = reader, wire.NewInvocation()
			m.Signature = ed25519.Sign(s.old.owner, m.Signed(testRuntime))
			sealed, opener, err := mail.SealRequest(must(mail.ParseRecipient(s.old.firstHost().PublicKey())), wire.OrderInfo(testRuntime), nil, must(wire.Codec.Marshal(m)))
			s.requireNoError(err)
			if err := must(wire.OpenReply(opener, must(s.old.firstHost().Order(t.Context(), sealed)))).Err(); err == nil {
				t.Errorf("deletion that names no copy, from a client of revision %d: it has succeeded", reader)
			}
		}
	})
}
