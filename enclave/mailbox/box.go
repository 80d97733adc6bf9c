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
	// ErrConfig means that the Config is invalid. The message names the field.
	ErrConfig = errors.New("mailbox: invalid configuration")
	// ErrFull means that a limit leaves no capacity for another incoming message, post (outgoing message) or sender.
	ErrFull = errors.New("mailbox: no capacity")
	// ErrBusy means that too many messages are arriving at once. The same message can be delivered again.
	ErrBusy = errors.New("mailbox: too many concurrent messages")
	// ErrUnavailable means that this Box cannot reach its database or rollback register, or that Config.Versions has failed.
	// The message may have been accepted. It can be delivered again, to any of the Boxes.
	ErrUnavailable = errors.New("mailbox: the store is unavailable")
	// ErrClosed means that the Box has been closed.
	ErrClosed = errors.New("mailbox: closed")
)

// Config configures a Box. Store and Topics are required, and so is either Identity or Versions.
type Config struct {
	// Identity decrypts incoming messages. It is the enclave's own key, or one from the key service.
	Identity *mail.Identity
	// Others are up to 8 more keys that messages may be encrypted to, such as versions from before a rotation, or a key of
	// another suite.
	Others []*mail.Identity
	// Versions replaces Identity and Others for a key that is rotated while the Box runs. It returns the live versions of
	// the key, newest first.
	//
	// If none of them decrypts a message, the Box calls Versions again with refresh set, because the sender may have learned
	// of a rotation first. Any unauthenticated client can trigger that call, so limit its cost.
	//
	// The reply tells a sender if it has used an older version. Once a known sender has used a version, the Box refuses its
	// messages to older versions.
	Versions func(ctx context.Context, refresh bool) ([]*mail.Identity, error)
	// Store holds all of the Box's state, under keys that begin with Prefix. All other keys belong to the app. Boxes in
	// several processes can share one store if it is in a persist.Table.
	Store *persist.Map
	// Prefix defaults to "mailbox/". It must not change while the store holds any of the Box's data.
	Prefix string
	// Topics defines how the messages on each topic are processed. Messages on other topics are refused.
	Topics map[string]Topic
	// Senders reports whether a sender's messages are accepted. Nil allows all senders.
	Senders func(mail.SenderKey) bool
	// Beside returns a counter of side effects: the changes that the functions in Topics make outside the message's transaction,
	// for example in files. If a message fails and the counter has grown, the sender is told that the message may have had an
	// effect. Nil means that the functions change nothing but Store.
	Beside func() uint64
	// Padding pads the replies. Nil means mail.PowersOfTwo.
	Padding mail.Padding
	Limits  Limits
	// Clock returns the current time, which decides when posts expire. Nil means time.Now.
	Clock func() time.Time
	// Logger receives only what the host may read, so no senders and no contents. For an error or a panic of the app, the
	// Box logs only the type, because the text may quote the message. Nil disables logging.
	Logger *slog.Logger
}

// Topic defines how the messages on a topic are processed. The zero Topic queues them for Box.Next.
type Topic struct {
	// Handle processes a message inside the transaction that accepts it, so its changes commit if and only if the message
	// is accepted. Other writers of the store wait while it runs. Changes to files and databases are part of the
	// transaction if they are made through files.FS.In and sqlite.Update.
	//
	// If Handle returns an error, the message has no effect. The sender gets the text of a Refusal, but for any other error
	// learns only that the message failed. A Refusal promises the sender that nothing has happened, so do not return one
	// after a change that the transaction does not undo.
	//
	// If several instances of the app share a store and another instance commits first, Handle runs again with the same
	// message. Only the last run takes effect in the store. So its effects elsewhere must be safe to repeat, and it must not
	// modify the message.
	Handle func(ctx context.Context, tx *Tx, l *Letter) error
	// Stream reads a message of any size from contents, and l.Body is nil. The bytes that it reads are authentic, but the
	// message may turn out to be truncated or out of order; see Outcome. Stream runs once for each delivery, before the
	// transaction. Several calls may run concurrently.
	Stream func(ctx context.Context, l *Letter, contents io.Reader) (Outcome, error)
	// Grouped lets messages that arrive together share one commit, which is much faster. Handle and Outcome.Commit then see
	// the changes of earlier messages before those are durable. If the shared commit fails, they run again, even if the
	// store is kept in files and has no other instances.
	//
	// So set Grouped only if they use nothing but their Tx, or if they call Tx.Confirm before they do anything else, such as
	// causing an external effect, logging, or reading the store outside the Tx.
	//
	// A message that uses files or SQLite in its transaction commits alone. Messages that run no function of the app are
	// always grouped.
	Grouped bool
}

// Outcome is the result that Topic.Stream has prepared while reading a message.
type Outcome struct {
	// Commit, if set, runs in the transaction that accepts the message. Only then is it certain that the message was
	// complete, and the next in its sequence. Commit is rerun in the same cases as Topic.Handle.
	Commit func(tx *Tx) error
	// Answer, if set, is streamed to the sender right after the commit. It can be larger than memory. It is not stored, so it
	// is sent only once. If it is an io.Closer, the Box closes it.
	Answer io.Reader
}

// Refusal is an error of the app whose text is sent to the message's sender.
type Refusal struct{ Text string }

// Error implements error.
func (r *Refusal) Error() string { return r.Text }

// Limits bounds what a Box stores and accepts. A zero field has the default that is given in brackets.
type Limits struct {
	Letter       int64         // bytes in the contents of a message that is not streamed [4 MiB]
	Stream       int64         // bytes in the contents of a streamed message [4 GiB]
	Waiting      int64         // messages queued for Next [10,000]
	WaitingBytes int64         // total bytes in their contents [64 MiB]
	Remembered   int64         // records of state: one for each pair of sender and topic, and one for each receiver of posts [200,000]
	Idle         time.Duration // how long such a record must be unused before it may be evicted [7 days]
	Posts        int64         // posts (outgoing messages) that one receiver has not fetched [1,000]
	PostBytes    int64         // total bytes in those posts [8 MiB]
	AllPostBytes int64         // total bytes in the posts of all receivers [64 MiB]
	Keep         time.Duration // how long a post is kept [7 days]
	Arriving     int64         // total bytes of memory for the contents of messages that are being received [64 MiB]
}

func (l Limits) withDefaults() Limits {
	const week = 7 * 24 * time.Hour
	setDefault(&l.Letter, 4<<20)
	setDefault(&l.Stream, 4<<30)
	setDefault(&l.Waiting, 10_000)
	setDefault(&l.WaitingBytes, 64<<20)
	setDefault(&l.Remembered, 200_000)
	setDefault(&l.Idle, week)
	setDefault(&l.Posts, 1000)
	setDefault(&l.PostBytes, 8<<20)
	setDefault(&l.AllPostBytes, 64<<20)
	setDefault(&l.Keep, week)
	setDefault(&l.Arriving, 64<<20)

	l.Letter = min(l.Letter, maxBody)
	l.PostBytes = min(l.PostBytes, maxBody)
	return l
}

// setDefault sets a limit to value, unless it is already positive.
func setDefault[T ~int64](limit *T, value T) {
	if *limit <= 0 {
		*limit = value
	}
}

// Box is an inbox and an outbox. It is safe for concurrent use.
type Box struct {
	cfg         Config
	order       mail.Order
	postWaiters notifier // polls that wait for a post, by the key of their outbox
	queue       queue

	noIdleOnDay   atomic.Int64 // the last day on which makeRoom found nothing to evict
	arrivingBytes atomic.Int64 // memory in use for messages that are being received; see Limits.Arriving

	peers *peerWatcher // used only if the store is shared; see isShared

	lifetime context.Context // ends at Close
	cancel   context.CancelFunc
}

// New checks the configuration and returns a Box.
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
		cfg: cfg,
		order: mail.Order{
			Prefix:  []byte(cfg.Prefix + "order/"),
			Topics:  slices.Collect(maps.Keys(cfg.Topics)),
			Senders: cfg.Senders,
		},
	}
	b.lifetime, b.cancel = context.WithCancel(context.Background())
	b.peers = newPeerWatcher(b)
	return b, nil
}

// Close ends all calls that are waiting, such as polls, and makes later calls fail. It does not close the store. With an
// http.Server, pass it to RegisterOnShutdown.
//
// If other Boxes share the store, Close hands them the messages that Next has returned and that were not acknowledged. That
// needs a transaction, so do not call Close inside one.
func (b *Box) Close() {
	b.cancel()
	b.peers.waitStopped()
}

func (b *Box) isClosed() bool { return b.lifetime.Err() != nil }

// Update runs fn in a transaction of the store, in which the app can post messages to clients.
func (b *Box) Update(ctx context.Context, fn func(tx *Tx) error) error {
	_, err := b.update(ctx, ownCommit, fn)
	return err
}

// Values for the argument grouped of Box.update.
const (
	ownCommit   = false
	groupCommit = true
)

// update runs fn in a transaction. After the commit, it wakes the callers that wait for the new posts and queued messages. If
// grouped is true, fn may read changes that are never committed, and then runs again.
func (b *Box) update(ctx context.Context, grouped bool, fn func(tx *Tx) error) (*Tx, error) {
	if b.isClosed() {
		return nil, ErrClosed
	}
	update := b.cfg.Store.Update
	if grouped {
		update = b.cfg.Store.UpdateGrouped
	}
	var tx *Tx
	err := update(ctx, func(p *persist.Tx) error {
		tx = &Tx{Tx: p, ctx: ctx, box: b}
		if err := tx.loadTotals(); err != nil {
			return err
		}
		if err := fn(tx); err != nil {
			return err
		}
		return tx.saveTotals()
	})
	if err != nil {
		return nil, err
	}

	b.peers.outageLogged.Store(false) // the commit shows that any outage is over
	for _, outboxKey := range tx.postedOutboxes {
		b.postWaiters.notify(outboxKey)
	}
	if tx.queued {
		b.queue.arrived.notify("")
	}
	return tx, nil
}

// errorCodes maps the errors of the Box and of its store to reply codes. The first match counts.
var errorCodes = []struct {
	err  error
	code wire.Code
}{
	{errStoreRolledBack, wire.Forked},
	{errClock, wire.Clock},
	{mail.ErrDuplicate, wire.Duplicate},
	{mail.ErrVoid, wire.Void},
	{mail.ErrGap, wire.Gap},
	{mail.ErrForked, wire.Forked},
	{mail.ErrTopic, wire.NoTopic},
	{mail.ErrSender, wire.NoSender},
	{mail.ErrTooLarge, wire.TooLarge},
	{persist.ErrFailed, wire.Unknown},
	{persist.ErrOutcome, wire.Unknown},
}

// codeOf returns the code and the text with which an error is reported to a message's sender.
func codeOf(err error) (code wire.Code, detail string) {
	if refusal, ok := errors.AsType[*Refusal](err); ok {
		return wire.Refused, refusal.Text
	}
	if errors.Is(err, ErrFull) {
		return wire.Full, ErrFull.Error()
	}
	// An error of the app may wrap one of errorCodes, but that says nothing about this message.
	if _, fromApp := errors.AsType[appError](err); !fromApp {
		for _, known := range errorCodes {
			if errors.Is(err, known.err) {
				return known.code, known.err.Error()
			}
		}
	}
	return wire.Failed, "the app could not process the message; nothing happened to its data"
}
