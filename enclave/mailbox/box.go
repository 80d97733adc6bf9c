package mailbox

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// Errors of this package; match them with errors.Is.
var (
	// ErrConfig: the Config is incomplete; the message names the field.
	ErrConfig = errors.New("mailbox: invalid configuration")
	// ErrFull: there is no room for another letter, post or sender.
	ErrFull = errors.New("mailbox: no capacity")
	// ErrBusy: too many letters arrive at the same time. The same letter can be delivered again.
	ErrBusy = errors.New("mailbox: too many concurrent messages")
	// ErrUnavailable: the store, which several Boxes share, does not answer this one, or Config.Versions has failed. The letter may have
	// been taken: the same one can be delivered again, to any of them.
	ErrUnavailable = errors.New("mailbox: the store is unavailable")
	// ErrClosed: the Box was closed.
	ErrClosed = errors.New("mailbox: closed")
)

// Config says how a Box works. Store, Topics, and Identity or Versions are required.
type Config struct {
	// Identity opens letters: a key of the enclave's own, or one from the key service.
	Identity *mail.Identity
	// Others are up to 8 further keys that letters may be sealed to: versions before a rotation, or one of another suite.
	Others []*mail.Identity
	// Versions takes the place of Identity and Others for a key that is rotated while the Box runs. It returns the versions that open
	// letters, newest first. If none opens a letter, the Box asks once more with refresh, because the sender may have seen a rotation first.
	// Everybody can cause that, so limit its cost. A sender that used an older version is told so. Once a known sender has used a
	// version, its letters to older versions are refused.
	Versions func(ctx context.Context, refresh bool) ([]*mail.Identity, error)
	// Store keeps everything. The Box uses keys that begin with Prefix; all others are the app's. Boxes in several processes can have
	// one store, if it is in a persist.Table.
	Store *persist.Map
	// Prefix is "mailbox/" if it is empty. It must not change while there is anything.
	Prefix string
	// Topics says what happens to letters. Letters on other topics are refused.
	Topics map[string]Topic
	// Senders says whose letters are taken; nil means everybody's.
	Senders func(mail.SenderKey) bool
	// Beside counts the changes that functions of Topics make outside of the letter's transaction, such as in files. If it has grown when
	// a letter fails, its sender learns that the letter may have had an effect. Nil: they change nothing but what is in Store.
	Beside func() uint64
	// Padding is that of answers; nil means mail.PowersOfTwo.
	Padding mail.Padding
	Limits  Limits
	// Clock tells when posts expire; nil means time.Now.
	Clock func() time.Time
	// Logger gets what the host may read, without senders or contents; nil means none. Of an error or a panic of the app's it names
	// the type only, since the text may quote the letter.
	Logger *slog.Logger
}

// Topic says what happens to the letters on a topic. The zero Topic keeps them for Box.Next.
type Topic struct {
	// Handle acts on a letter in the transaction that takes it: what it changes happens together with that, or not at all. It
	// keeps other writers of the store waiting. After an error the letter counts as never sent; the sender learns what a
	// Refusal says, and of other errors only that there was one. Files and databases belong to the transaction if they are changed by
	// files.FS.In and sqlite.Update. A Refusal is the app's word that nothing has happened: return none after
	// a change that the transaction does not undo.
	//
	// Where several instances of the app share a store, it runs again, with the same letter, when another instance has committed first. Only the
	// last run counts in the store. So what it does elsewhere must bear repetition, and it must not change the letter.
	Handle func(ctx context.Context, tx *Tx, l *Letter) error
	// Stream reads letters of any size; their Body is nil. What it reads is genuine, but may be cut off or out of order: see
	// Outcome. Several may run at a time. It runs once for each delivery, before the transaction.
	Stream func(ctx context.Context, l *Letter, contents io.Reader) (Outcome, error)
	// Grouped lets letters that arrive together share one commit, which is much faster. Handle and Outcome.Commit then run on the changes of
	// earlier letters before these are confirmed. If that commit fails they run again, also on files. So set Grouped if they use nothing but
	// their Tx, or call Tx.Confirm before anything else: an effect outside, a log line, or reading the store by another way.
	// A letter that uses files or SQLite in its transaction commits alone. Letters that run no function of the app are always grouped.
	Grouped bool
}

// Outcome is what a Stream has prepared while it read a letter.
type Outcome struct {
	// Commit, if set, acts on the letter in the transaction that takes it. Only then is it certain that the letter was whole and
	// the next one. It runs again where Topic.Handle would.
	Commit func(tx *Tx) error
	// Answer, if set, is sent after that, at once and once only: it can be larger than memory and is not kept. If it is an
	// io.Closer, it is closed.
	Answer io.Reader
}

// Refusal is an error whose text the sender gets.
type Refusal struct{ Text string }

// Error implements error.
func (r *Refusal) Error() string { return r.Text }

// Limits bounds what a Box keeps and takes. Zero fields have the defaults in brackets.
type Limits struct {
	Letter       int64         // bytes of a letter's contents, but for streams [4 MiB]
	Stream       int64         // bytes of a streamed letter's contents [4 GiB]
	Waiting      int64         // letters for Next [10,000]
	WaitingBytes int64         // bytes of their contents [64 MiB]
	Remembered   int64         // pairs of sender and topic, and receivers of posts, that are remembered [200,000]
	Idle         time.Duration // how long those are silent before they make room for others [7 days]
	Posts        int64         // posts that one receiver has not fetched [1,000]
	PostBytes    int64         // bytes of those [8 MiB]
	AllPostBytes int64         // bytes of everybody's [64 MiB]
	Keep         time.Duration // how long a post is kept [7 days]
	Arriving     int64         // bytes of contents that are on their way, in memory [64 MiB]
}

func (l Limits) withDefaults() Limits {
	for _, f := range []struct {
		field *int64
		value int64
	}{
		{&l.Letter, 4 << 20}, {&l.Stream, 4 << 30}, {&l.Waiting, 10_000}, {&l.WaitingBytes, 64 << 20}, {&l.Remembered, 200_000},
		{&l.Posts, 1000}, {&l.PostBytes, 8 << 20}, {&l.AllPostBytes, 64 << 20}, {(*int64)(&l.Keep), int64(7 * 24 * time.Hour)},
		{&l.Arriving, 64 << 20}, {(*int64)(&l.Idle), int64(7 * 24 * time.Hour)},
	} {
		if *f.field <= 0 {
			*f.field = f.value
		}
	}
	l.Letter, l.PostBytes = min(l.Letter, maxBody), min(l.PostBytes, maxBody)
	return l
}

// Box is an inbox and an outbox. It is safe for concurrent use.
type Box struct {
	cfg   Config
	order mail.Order
	posts bell // rung for a receiver
	queue queue

	crowded  atomic.Int64 // the day on which nobody was found to be idle
	arriving atomic.Int64 // bytes of contents in memory that were not acted on

	others *others // see shares

	life context.Context // until Close
	end  context.CancelFunc
}

// New checks the configuration.
func New(cfg Config) (*Box, error) {
	switch {
	case cfg.Identity == nil && cfg.Versions == nil:
		return nil, fmt.Errorf("%w: Identity is missing", ErrConfig)
	case cfg.Versions != nil && (cfg.Identity != nil || len(cfg.Others) > 0):
		return nil, fmt.Errorf("%w: Versions cannot be combined with Identity or Others", ErrConfig)
	case cfg.Store == nil:
		return nil, fmt.Errorf("%w: Store is missing", ErrConfig)
	case len(cfg.Topics) == 0:
		return nil, fmt.Errorf("%w: Topics is empty, so no message would be accepted", ErrConfig)
	case len(cfg.Others) > 8:
		return nil, fmt.Errorf("%w: Others can have at most 8 keys", ErrConfig)
	case len(cfg.Prefix) > 64:
		return nil, fmt.Errorf("%w: Prefix can have at most 64 bytes", ErrConfig)
	}
	for name, t := range cfg.Topics {
		if t.Handle != nil && t.Stream != nil {
			return nil, fmt.Errorf("%w: topic %q has both Handle and Stream", ErrConfig, name)
		}
	}
	if cfg.Prefix == "" {
		cfg.Prefix = "mailbox/"
	}
	if cfg.Clock == nil {
		cfg.Clock = time.Now
	}
	if cfg.Beside == nil {
		cfg.Beside = func() uint64 { return 0 }
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	cfg.Topics = maps.Clone(cfg.Topics)
	cfg.Limits = cfg.Limits.withDefaults()
	b := &Box{
		cfg:   cfg,
		order: mail.Order{Prefix: []byte(cfg.Prefix + "order/"), Topics: slices.Collect(maps.Keys(cfg.Topics)), Senders: cfg.Senders},
	}
	b.life, b.end = context.WithCancel(context.Background())
	b.others = newOthers(b)
	return b, nil
}

// Close ends all that waits, such as polls, and refuses what comes later. The store stays open. For an http.Server, give it to
// RegisterOnShutdown. Letters from Next that were not acknowledged go to other Boxes of the same store, so do not call it in a transaction.
func (b *Box) Close() {
	b.end()
	b.others.wait()
}

func (b *Box) closed() bool { return b.life.Err() != nil }

// Update runs a transaction of the store in which the app can post.
func (b *Box) Update(ctx context.Context, fn func(tx *Tx) error) error {
	_, err := b.update(ctx, false, fn)
	return err
}

// update runs a transaction, and rings the bells when it is confirmed. A grouped fn may read a state that never comes to be, and run again.
func (b *Box) update(ctx context.Context, grouped bool, fn func(tx *Tx) error) (*Tx, error) {
	if b.closed() {
		return nil, ErrClosed
	}
	update := b.cfg.Store.Update
	if grouped {
		update = b.cfg.Store.UpdateGrouped
	}
	var tx *Tx
	err := update(ctx, func(p *persist.Tx) error {
		tx = &Tx{Tx: p, ctx: ctx, box: b}
		if err := tx.load(); err != nil {
			return err
		}
		if err := fn(tx); err != nil {
			return err
		}
		return tx.save()
	})
	if err != nil {
		return nil, err
	}
	if b.shares() {
		b.others.silent.Store(false)
	}
	for _, to := range tx.told {
		b.posts.ring(to)
	}
	if tx.queued {
		b.queue.arrived.ring("")
	}
	return tx, nil
}

// codeOf says what a letter's sender is told about an error.
func codeOf(err error) (code wire.Code, detail string) {
	if refusal, ok := errors.AsType[*Refusal](err); ok {
		return wire.Refused, refusal.Text
	}
	known := []struct {
		err  error
		code wire.Code
	}{
		{ErrFull, wire.Full}, {errBehind, wire.Forked}, {errClock, wire.Clock}, {mail.ErrDuplicate, wire.Duplicate}, {mail.ErrVoid, wire.Void}, {mail.ErrGap, wire.Gap}, {mail.ErrForked, wire.Forked},
		{mail.ErrTopic, wire.NoTopic}, {mail.ErrSender, wire.NoSender}, {mail.ErrTooLarge, wire.TooLarge}, {persist.ErrFailed, wire.Unknown},
		{persist.ErrOutcome, wire.Unknown},
	}
	if _, ok := errors.AsType[appError](err); ok {
		known = known[:1]
	}
	for _, k := range known {
		if errors.Is(err, k.err) {
			return k.code, k.err.Error()
		}
	}
	return wire.Failed, "the app could not process the message; nothing happened to its data"
}
