package attested_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/attested"
	"github.com/claviger/claviger/enclave/sim"
)

// awsApp is a Source on AWS, in fake time. It has no source of collateral.
type awsApp struct {
	*attested.Source
	machine *sim.Machine
	expect  attested.Expect
	broken  bool // the device
	quotes  int
}

func onAWS(t *testing.T, change func(*attested.Config), test func(*testing.T, *awsApp)) {
	t.Parallel()
	for _, kind := range []enclave.Kind{enclave.NitroTPM, enclave.Nitro} {
		synctest.Test(t, func(t *testing.T) {
			w, image, a := newWorld(t), sim.Image{Kind: kind, Name: "shop"}, new(awsApp)
			time.Sleep(time.Until(now))
			w.World = sim.NewWorld([32]byte{1}, time.Now)
			e, none := w.launchEnclave(t, image), errors.New("no collateral here")
			a.Source = w.newSource(t, e, make([]byte, 32), func(c *attested.Config) {
				c.Collateral = func(context.Context, []byte) (*attest.Collateral, error) { return nil, none }
				c.Quote = func(ctx context.Context, data [64]byte) ([]byte, error) {
					if a.quotes++; a.broken {
						return nil, errNoDevice
					}
					return e.Quote(ctx, data)
				}
				c.Clock = nil
				if change != nil {
					change(c)
				}
			})
			a.machine = e.Machine()
			a.expect = w.expectImage(t, image)
			a.expect.Collateral = func([]byte) (*attest.Collateral, error) { return nil, none }
			test(t, a)
			time.Sleep(time.Second) // the device's last pause
		})
	}
}

var errNoDevice = errors.New("no device")

func (a *awsApp) verifyDocument(raw []byte, err error) error {
	a.expect.Now = time.Now()
	if err == nil {
		_, err = attested.Verify(raw, a.expect)
	}
	return err
}

// A Source never serves an expired document, even with a long Config.Renew, a wrong clock, or an old leaf certificate from AWS.
func TestDocumentsOfAWSAreRenewed(t *testing.T) {
	onAWS(t, func(c *attested.Config) {
		c.Renew, c.Clock = 24*time.Hour, func() time.Time { return time.Now().Add(-5 * time.Hour) }
	}, func(t *testing.T, a *awsApp) {
		for step := range 26 * 3 {
			if step == 13*3 {
				a.machine.SetNitroFault(func(d *simpki.NitroDocument) { d.LeafBegin = d.At.Add(-130 * time.Minute) })
			}
			if err := a.verifyDocument(a.Document(t.Context())); err != nil {
				t.Fatalf("after %d minutes: %v", 20*step, err)
			}
			time.Sleep(20 * time.Minute)
		}
		if a.quotes > 30 {
			t.Errorf("%d quotes in 26 hours", a.quotes)
		}
	})
}

// While the device is broken, a Source serves its old document until that expires, and then returns the device's error.
func TestAWSDocumentExpires(t *testing.T) {
	onAWS(t, nil, func(t *testing.T, a *awsApp) {
		kept, err := a.Document(t.Context())
		if err := a.verifyDocument(kept, err); err != nil {
			t.Fatal(err)
		}
		a.broken = true
		time.Sleep(attested.DefaultRenew + time.Minute)
		if raw, err := a.Document(t.Context()); a.verifyDocument(raw, err) != nil || !bytes.Equal(raw, kept) || a.quotes != 2 {
			t.Errorf("the old document does not serve without a device: %v, after %d quotes", err, a.quotes)
		}
		time.Sleep(2 * time.Hour)
		if _, refused := errors.AsType[*attest.Error](a.verifyDocument(kept, nil)); !refused {
			t.Error("a document of three hours ago is not refused")
		}
		if _, err := a.Document(t.Context()); !errors.Is(err, errNoDevice) {
			t.Errorf("Document after expiry, without a device = %v, want errNoDevice", err)
		}
		a.broken = false
		if a.verifyDocument(a.Document(t.Context())) != nil {
			t.Error("no document after the device has come back")
		}
	})
}

func TestHostChangesTheKeyOnAWS(t *testing.T) {
	onAWS(t, nil, func(t *testing.T, a *awsApp) {
		var members map[string]any
		raw, err := a.Document(t.Context())
		if err := errors.Join(err, json.Unmarshal(raw, &members)); err != nil {
			t.Fatal(err)
		}
		if _, there := members["collateral"]; there {
			t.Error("the document has collateral")
		}
		members["public_key"] = bytes.Repeat([]byte{1}, 32)
		if err := a.verifyDocument(json.Marshal(members)); !errors.Is(err, attested.ErrOtherKey) {
			t.Errorf("another key: %v", err)
		}
	})
}
