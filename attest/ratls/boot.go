package ratls

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha512"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/claviger/claviger/attest"
)

// Age limits for a boot quote, which is a quote that one process reuses for all its channels (see Boot). Each channel
// verifies the quote again with current collateral. But an old quote does not show what a TD has measured into its RTMRs
// since then, or whether the enclave is still running. The quote of an open channel has the same blind spot, so the limits
// are of the same order as a channel's lifetime.
const (
	// MaxBootAge is the age beyond which peers reject a boot quote.
	MaxBootAge = 30 * time.Minute
	// BootSkew is how far the clock that dated the quote may be ahead of the verifier's.
	BootSkew = 5 * time.Minute

	renewAfter   = 10 * time.Minute // renewal then starts in the background
	maxReuseAge  = 25 * time.Minute // channels then wait for a new quote; the margin to MaxBootAge allows for clock skew
	renewTimeout = time.Minute      // for one attempt
	renewBackoff = 10 * time.Second // after a failed attempt, while the cached quote is still usable
)

// bootLabel versions the report data of a boot's quote.
const bootLabel = "claviger/boot/v1"

// Boot is reusable evidence for this process. It holds a quote over a key that was generated in the process and never
// leaves it. For each channel, that key signs the report data that a per-channel quote would carry. One quote therefore
// serves all channels, and peers verify it once. It is renewed in the background as channels are opened.
//
// Set Attest, and do not copy or change a Boot after its first use. It is safe for concurrent use.
type Boot struct {
	// Attest is like Config.Attest. Required.
	Attest func(ctx context.Context, reportData [64]byte) (Evidence, error)
	// Complete, if set, is called for each channel and returns the evidence to send: the same quote, with the current
	// collateral and attachment.
	Complete func(ctx context.Context, ev Evidence) (Evidence, error)
	// Clock dates the quotes; nil means time.Now.
	Clock func() time.Time

	renewals singleflight.Group
	deflater deflater
	mu       sync.Mutex
	key      ed25519.PrivateKey // set once under mu, before cached is set, and read-only afterwards
	cached   *bootEvidence      // guarded by mu
	failedAt time.Time          // when the last renewal failed; guarded by mu
}

// bootEvidence is a quote over the boot key, with its creation time.
type bootEvidence struct {
	Evidence
	made     time.Time     // whole seconds
	lifetime time.Duration // how long the quote may be reused
}

// reuseLifetime returns how long a new quote may be reused. An AWS attestation document may have little of its three-hour
// validity left when it is issued. Both of its timestamps come from AWS, so this host's clock does not matter.
func reuseLifetime(quote []byte) time.Duration {
	q, err := attest.ParseEvidence(quote)
	if err != nil || !q.TEE().OnAWS() {
		return maxReuseAge
	}
	d := q.Nitro()
	life := max(0, d.NotAfter().Sub(d.Timestamp))
	// Leave half of the validity, and at least BootSkew, for channels that stay open.
	return min(maxReuseAge, life/2, life-BootSkew)
}

// bootStatement is the content whose hash is the report data of a boot quote.
type bootStatement struct {
	_     struct{} `cbor:",toarray"`
	Label string
	Key   []byte // Ed25519
	Made  uint64 // when the quote was made: Unix time in seconds, by the enclave's own clock
}

func bootReportData(key []byte, made uint64) [64]byte {
	return sha512.Sum512(encodeCBOR(bootStatement{Label: bootLabel, Key: key, Made: made}))
}

func (b *Boot) now() time.Time {
	if b.Clock != nil {
		return b.Clock()
	}
	return time.Now()
}

// signForChannel returns the boot evidence with a signature over digest, which identifies a channel. It returns ok == false if,
// by the peer's clock, the quote is too old or dated in the future. Such a peer needs a per-channel quote, which has no
// date.
func (b *Boot) signForChannel(ctx context.Context, digest [64]byte, peerClock time.Time) (f evidenceFrame2, ok bool, err error) {
	boot, err := b.currentEvidence(ctx)
	if err != nil {
		return evidenceFrame2{}, false, err
	}
	// Both bounds are tighter than those of checkBoot, to leave a margin for the peer's clock. A negative age means that
	// the quote is dated in the peer's future.
	const maxAhead = BootSkew - time.Minute
	if age := peerClock.Sub(boot.made); age > maxReuseAge || age < -maxAhead {
		return evidenceFrame2{}, false, nil
	}
	ev, err := b.completeEvidence(ctx, boot)
	if err != nil {
		return evidenceFrame2{}, false, err
	}
	plain, err := frameOf(ev)
	if err != nil {
		return evidenceFrame2{}, false, err
	}
	return evidenceFrame2{
		Quote:      plain.Quote,
		Collateral: plain.Collateral,
		Attachment: plain.Attachment,
		Key:        b.key.Public().(ed25519.PublicKey),
		Made:       uint64(boot.made.Unix()),
		Signature:  ed25519.Sign(b.key, digest[:]),
	}, true, nil
}

// attestChannel produces evidence that is valid for one channel only.
func (b *Boot) attestChannel(ctx context.Context, digest [64]byte) (Evidence, error) {
	ev, err := b.Attest(ctx, digest)
	if err != nil || b.Complete == nil {
		return ev, err
	}
	return b.Complete(ctx, ev)
}

// Evidence returns the evidence that peers currently receive, so that a program can verify itself. It is not bound to a
// channel.
func (b *Boot) Evidence(ctx context.Context) (Evidence, error) {
	boot, err := b.currentEvidence(ctx)
	if err != nil {
		return Evidence{}, err
	}
	return b.completeEvidence(ctx, boot)
}

func (b *Boot) completeEvidence(ctx context.Context, boot *bootEvidence) (Evidence, error) {
	if b.Complete == nil {
		return boot.Evidence, nil
	}
	return b.Complete(ctx, boot.Evidence)
}

// currentEvidence returns a sufficiently recent quote, and starts a renewal when one is due. It blocks only if there is no
// usable quote.
func (b *Boot) currentEvidence(ctx context.Context) (*bootEvidence, error) {
	now := b.now()
	b.mu.Lock()
	cached := b.cached
	failedAt := b.failedAt
	b.mu.Unlock()

	usable := false
	if cached != nil {
		age := now.Sub(cached.made)
		usable = age > -time.Minute && age < cached.lifetime // false if the clock was set back, or after a long idle period
		renewalDue := age >= min(renewAfter, cached.lifetime/2)
		backingOff := now.Sub(failedAt).Abs() < renewBackoff
		if usable && (!renewalDue || backingOff) {
			return cached, nil
		}
	}

	// Start a renewal, or join the one that is running. There is only one kind of call, so its key is empty.
	renewal := b.renewals.DoChan("", func() (any, error) { return b.renewEvidence(context.WithoutCancel(ctx)) })
	if usable {
		return cached, nil
	}
	select {
	case r := <-renewal:
		if r.Err != nil {
			return nil, r.Err
		}
		return r.Val.(*bootEvidence), nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// renewEvidence obtains a new boot quote and caches it. If attestation fails, it records the time of the failure.
func (b *Boot) renewEvidence(ctx context.Context) (*bootEvidence, error) {
	ctx, cancel := context.WithTimeout(ctx, renewTimeout)
	defer cancel()
	key, err := b.publicKey()
	if err != nil {
		return nil, err
	}
	made := b.now().Truncate(time.Second)
	ev, err := obtainUnpadded(ctx, b.Attest, bootReportData(key, uint64(made.Unix())))
	if err == nil && len(ev.Quote) == 0 {
		err = errors.New("ratls: boot evidence has no quote")
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	if err != nil {
		b.failedAt = b.now()
		return nil, err
	}
	b.cached = &bootEvidence{Evidence: ev.clone(), made: made, lifetime: reuseLifetime(ev.Quote)}
	b.failedAt = time.Time{}
	return b.cached, nil
}

// publicKey returns the public boot key, and generates the key on first use.
func (b *Boot) publicKey() (ed25519.PublicKey, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.key == nil {
		_, key, err := ed25519.GenerateKey(rand.Reader)
		if err != nil {
			return nil, err
		}
		b.key = key
	}
	return b.key.Public().(ed25519.PublicKey), nil
}

// checkBoot checks that the boot key in f signed digest and that the quote's date is acceptable at now. It returns the
// report data that the quote must carry. The date is only the enclave's own claim.
func (f *evidenceFrame2) checkBoot(digest [64]byte, now time.Time) ([64]byte, error) {
	const maxMade = 1 << 40 // far in the future, and far from overflowing a time.Time
	if len(f.Key) != ed25519.PublicKeySize || f.Made > maxMade {
		return [64]byte{}, fmt.Errorf("%w: invalid key or date in boot evidence", ErrFrame)
	}
	if !ed25519.Verify(f.Key, digest[:], f.Signature) {
		return [64]byte{}, fmt.Errorf("%w: its boot key signed for another connection, key, role, protocol, cluster or epoch", ErrUnbound)
	}
	made := time.Unix(int64(f.Made), 0)
	if age := now.Sub(made); age > MaxBootAge || age < -BootSkew {
		return [64]byte{}, fmt.Errorf("%w: it is dated %s, but the verifier's time is %s; check both clocks",
			ErrStale, formatTime(made), formatTime(now))
	}
	return bootReportData(f.Key, f.Made), nil
}
