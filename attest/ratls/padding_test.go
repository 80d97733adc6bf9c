package ratls

import (
	"context"
	"testing"
)

// A program's own function for evidence may return a quote service's whole buffer, while its peer parses strictly.
func TestPaddingIsRemovedBeforeEvidenceIsSent(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	padded := func(ctx context.Context, reportData [64]byte) (Evidence, error) {
		ev, err := b.newAttester("app")(ctx, reportData)
		ev.Quote = append(ev.Quote, make([]byte, 70)...)
		return ev, err
	}

	perChannel := clientConfig(b, "app")
	perChannel.Attest = padded
	if c, s := connectPair(t, perChannel, serverConfig(b, "node")); c.err != nil || s.err != nil {
		t.Errorf("handshake with a padded quote for the channel: client %v, server %v", c.err, s.err)
	}

	perBoot := withBoot(b, clientConfig(b, "app"), "app")
	perBoot.Boot.Attest = padded
	if c, s := connectPair(t, perBoot, withBoot(b, serverConfig(b, "node"), "node")); c.err != nil || s.err != nil {
		t.Errorf("handshake with a padded boot quote: client %v, server %v", c.err, s.err)
	}
}
