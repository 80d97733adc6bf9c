package ratls

import (
	"bytes"
	"slices"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/vectortest"
)

func TestHostileCompressedEvidence(t *testing.T) {
	t.Parallel()
	good := new(deflater).deflate(evidenceFrame{Quote: []byte{1}})
	// The stream is cut before its end, so only a reader that stops at the bound finds it too large.
	bomb := new(deflater).deflate(evidenceFrame{Quote: make([]byte, 16*MaxEvidence)})
	for name, tt := range map[string]struct {
		hello serverHello3
		cause error
		code  Code
	}{
		"without end":    {serverHello3{Deflated: bomb[:len(bomb)/2]}, ErrFrameSize, CodeFrameSize},
		"over the bound": {serverHello3{Deflated: new(deflater).deflate(evidenceFrame{Quote: make([]byte, MaxEvidence+1)})}, ErrFrameSize, CodeFrameSize},
		"truncated":      {serverHello3{Deflated: good[:len(good)-1]}, ErrFrame, CodeFrame},
		"trailing data":  {serverHello3{Deflated: append(slices.Clone(good), 0)}, ErrFrame, CodeFrame},
		"not compressed": {serverHello3{Deflated: []byte{0xff, 0xff}}, ErrFrame, CodeFrame},
		"in both forms":  {serverHello3{Deflated: good, Evidence: evidenceFrame2{Attachment: []byte{1}}}, ErrFrame, CodeFrame},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := newPipelinedFixture(t)
			told := make(chan error, 1)
			addr := startManualServer(t, b, func(h *handshake) {
				h.readClientHello()
				tt.hello.ClusterID = cluster
				tt.hello.Epoch = 3
				writeFrame(h.tls, kindServerHello, tt.hello)
				_, err := h.readEvidence()
				told <- err
			})
			_, err := Client(t.Context(), dialTCP(t, addr), clientConfig(b, "app"))
			wantRefusal(t, outcome{err: err}, outcome{err: <-told}, tt.cause, tt.code)
		})
	}
}

func TestOnlyBootEvidenceIsCompressedAndOnlyOnce(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	h := &handshake{cfg: withBoot(b, serverConfig(b, "node"), "node")}
	hello := func(digest byte) serverHello3 {
		f, _, err := h.cfg.Boot.signForChannel(t.Context(), [64]byte{digest}, instant)
		if err != nil {
			t.Fatal(err)
		}
		return h.compressHello(serverHello2{Evidence: f})
	}
	first, second := hello(1), hello(2)
	if &first.Deflated[0] != &second.Deflated[0] {
		t.Error("the same evidence was compressed twice")
	}
	if plain, err := first.toV2(); err != nil || !bytes.Equal(plain.Evidence.Collateral, b.collateral) {
		t.Errorf("inflate: %v; want the same collateral", err)
	}
	if perChannel := h.compressHello(serverHello2{Evidence: evidenceFrame2{Quote: []byte{1}}}); perChannel.Deflated != nil {
		t.Error("a per-channel quote was compressed")
	}
}

// TCP's initial window is ten segments of 1,448 bytes. The rest of it is for a node's statement and the frame's other fields.
func TestRecordedEvidenceFitsTheInitialWindow(t *testing.T) {
	t.Parallel()
	const budget = 12_000
	cases := vectortest.Cases(t)
	largest := map[string]evidenceFrame{} // by TEE
	for _, c := range cases {
		part := c.Read(t)
		collateral, err := (&attest.Collateral{
			TCBInfo: part[vectortest.TCBInfo], QEIdentity: part[vectortest.QEIdentity], TCBSigningChain: part[vectortest.TCBChain],
			PCKCRL: part[vectortest.PCKCRL], RootCRL: part[vectortest.RootCRL],
		}).Marshal()
		if err != nil {
			t.Fatal(err)
		}
		f, old := evidenceFrame{Quote: attest.Unpadded(part[vectortest.Quote]), Collateral: collateral}, largest[c.TEE]
		if len(f.Quote)+len(f.Collateral) > len(old.Quote)+len(old.Collateral) {
			largest[c.TEE] = f
		}
	}
	if len(largest) != 2 {
		t.Fatalf("the cases have %d kinds of TEE, want SGX and TDX", len(largest))
	}
	for tee, f := range largest {
		size := len(new(deflater).deflate(f))
		t.Logf("%s: %d bytes, and %d compressed", tee, len(f.Quote)+len(f.Collateral), size)
		if size > budget {
			t.Errorf("%s: the compressed evidence has %d bytes, want at most %d", tee, size, budget)
		}
	}
}
