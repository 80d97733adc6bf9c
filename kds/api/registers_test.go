package api

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"fmt"
	"testing"
)

// newRegisterReply returns a signed reply for n registers, of which every third was removed.
func newRegisterReply(t testing.TB, n int) (*RegisterReply, []RegisterStep, ed25519.PrivateKey) {
	t.Helper()
	key := ed25519.NewKeyFromSeed(make([]byte, 32))
	r, steps := &RegisterReply{ClusterID: ID{1}}, []RegisterStep{}
	for i := range n {
		steps = append(steps, RegisterStep{Kind: RegisterRead, Name: fmt.Sprint(i)})
		result := RegisterResult{Outcome: RegisterDone, Version: uint64(i) << 50, Digest: ID{byte(i)}, Epoch: 1024, Confirmed: true}
		if i%3 == 2 {
			result = RegisterResult{Outcome: RegisterRemoved}
		}
		r.Results = append(r.Results, result)
	}
	if err := r.Sign(testSigner{key}, [32]byte{2}, steps); err != nil {
		t.Fatal(err)
	}
	return r, steps, key
}

// Every existing register in a reply has a receipt that verifies on its own and fits into MaxRegisterReceipt.
func TestRegisterReceipts(t *testing.T) {
	t.Parallel()
	for _, n := range []int{1, 2, 3, 7, MaxRegisterSteps} {
		r, steps, key := newRegisterReply(t, n)
		receipts, err := r.Verify(key.Public().(ed25519.PublicKey), [32]byte{2}, steps)
		if err != nil {
			t.Fatal(err)
		}
		for i, receipt := range receipts {
			if i%3 == 2 {
				if receipt != nil {
					t.Errorf("a receipt of a removed register: %+v", receipt)
				}
				continue
			}
			raw, err := receipt.Marshal()
			if err != nil || len(raw) > MaxRegisterReceipt {
				t.Fatalf("encode a receipt: got %d bytes, %v; want at most MaxRegisterReceipt", len(raw), err)
			}
			w, err := OpenRegisterReceipt(raw, key.Public().(ed25519.PublicKey), ID{1})
			if err != nil {
				t.Fatalf("open receipt %d of %d: %v", i, n, err)
			}
			if w.Name != RegisterName(steps[i].Name) {
				t.Fatalf("receipt %d of %d names %x, want register %q", i, n, w.Name, steps[i].Name)
			}
			if w.Version != r.Results[i].Version || w.Digest != [32]byte(r.Results[i].Digest) || w.Epoch != 1024 {
				t.Fatalf("receipt %d of %d = %+v, want the version, digest and epoch of %+v", i, n, w, r.Results[i])
			}
		}
	}
}

// A reply or receipt is rejected if it is modified, or presented for another cluster, binding or register.
func TestRegisterReceiptsRefused(t *testing.T) {
	t.Parallel()
	_, steps, key := newRegisterReply(t, 5)
	public := key.Public().(ed25519.PublicKey)
	for name, change := range map[string]func(*RegisterReply, []RegisterStep, *[32]byte){
		"version":          func(r *RegisterReply, _ []RegisterStep, _ *[32]byte) { r.Results[1].Version++ },
		"digest":           func(r *RegisterReply, _ []RegisterStep, _ *[32]byte) { r.Results[1].Digest[0]++ },
		"epoch":            func(r *RegisterReply, _ []RegisterStep, _ *[32]byte) { r.Results[1].Epoch-- },
		"removed":          func(r *RegisterReply, _ []RegisterStep, _ *[32]byte) { r.Results[1].Outcome = RegisterRemoved },
		"cluster":          func(r *RegisterReply, _ []RegisterStep, _ *[32]byte) { r.ClusterID[0]++ },
		"signature":        func(r *RegisterReply, _ []RegisterStep, _ *[32]byte) { r.Signature[5]++ },
		"a result less":    func(r *RegisterReply, _ []RegisterStep, _ *[32]byte) { r.Results = r.Results[:4] },
		"another register": func(_ *RegisterReply, s []RegisterStep, _ *[32]byte) { s[0].Name = "x" },
		"another binding":  func(_ *RegisterReply, _ []RegisterStep, b *[32]byte) { b[0]++ },
	} {
		r, steps, _ := newRegisterReply(t, 5)
		binding := [32]byte{2}
		change(r, steps, &binding)
		if got, err := r.Verify(public, binding, steps); !errors.Is(err, ErrRegisterReceipt) || got != nil {
			t.Errorf("%s: got %v, want ErrRegisterReceipt and no result", name, err)
		}
	}
	r, _, _ := newRegisterReply(t, 5)
	receipts, err := r.Verify(public, [32]byte{2}, steps)
	if err != nil {
		t.Fatal(err)
	}
	raw, err := receipts[1].Marshal()
	if err != nil {
		t.Fatal(err)
	}
	for i := range raw {
		spoilt := bytes.Clone(raw)
		spoilt[i] ^= 1
		if _, err := OpenRegisterReceipt(spoilt, public, ID{1}); !errors.Is(err, ErrRegisterReceipt) {
			t.Fatalf("byte %d of the receipt can be changed: got %v, want ErrRegisterReceipt", i, err)
		}
	}
	if _, err := OpenRegisterReceipt(raw, public, ID{2}); !errors.Is(err, ErrRegisterReceipt) {
		t.Errorf("for another cluster: got %v, want ErrRegisterReceipt", err)
	}
}

// Each request is at a bound, or one beyond.
func TestRegisterRequestBounds(t *testing.T) {
	t.Parallel()
	swap := RegisterStep{Kind: RegisterSwap, Name: "db", Version: 1}
	many := func(n int) (out []RegisterStep) {
		for range n {
			out = append(out, swap)
		}
		return out
	}
	for name, c := range map[string]struct {
		steps []RegisterStep
		want  error
	}{
		"as many as may be":    {many(MaxRegisterSteps), nil},
		"one more":             {many(MaxRegisterSteps + 1), ErrTooLarge},
		"none":                 {nil, ErrMalformed},
		"no kind":              {[]RegisterStep{{Name: "db"}}, ErrMalformed},
		"no name":              {[]RegisterStep{{Kind: RegisterRead}}, ErrMalformed},
		"a name with a space":  {[]RegisterStep{{Kind: RegisterRead, Name: "d b"}}, ErrMalformed},
		"swap to nothing":      {[]RegisterStep{{Kind: RegisterSwap, Name: "db"}}, ErrMalformed},
		"a read with a digest": {[]RegisterStep{{Kind: RegisterRead, Name: "db", Digest: ID{1}}}, ErrMalformed},
		"a proof of nothing":   {[]RegisterStep{{Kind: RegisterProve, Name: "db"}}, ErrMalformed},
		"a proof":              {[]RegisterStep{{Kind: RegisterProve, Name: "db", Receipt: make([]byte, MaxRegisterReceipt)}}, nil},
		"a large proof":        {[]RegisterStep{{Kind: RegisterProve, Name: "db", Receipt: make([]byte, MaxRegisterReceipt+1)}}, ErrTooLarge},
		"a swap with a proof":  {[]RegisterStep{{Kind: RegisterSwap, Name: "db", Version: 1, Receipt: []byte{1}}}, ErrMalformed},
	} {
		if err := (&RegisterRequest{Constraint: "C:aa", Steps: c.steps}).Check(); !errors.Is(err, c.want) || (err == nil) != (c.want == nil) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
}

func FuzzRegisterReceipt(f *testing.F) {
	r, steps, key := newRegisterReply(f, 4)
	receipts, err := r.Verify(key.Public().(ed25519.PublicKey), [32]byte{2}, steps)
	if err != nil {
		f.Fatal(err)
	}
	raw, err := receipts[1].Marshal()
	if err != nil {
		f.Fatal(err)
	}
	f.Add(raw)
	f.Add([]byte{0x86})
	f.Fuzz(func(t *testing.T, b []byte) {
		if w, err := OpenRegisterReceipt(b, key.Public().(ed25519.PublicKey), ID{1}); err == nil && (!bytes.Equal(b, raw) || w.Version != 1<<50) {
			t.Fatalf("accepted a forged receipt: %x", b)
		}
	})
}
