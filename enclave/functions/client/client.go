package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/kds/api"
)

// Client calls the functions of one project on one function host, which it does not trust. The host can tell which calls of a minute come
// from one Client. The zero Client refuses. It is safe for concurrent use.
type Client struct {
	// Endpoint is the host's base URL, such as http://fn.example:8080.
	Endpoint string
	// HTTP defaults to http.DefaultClient, with a larger pool of connections. The first request copies the settings of http.DefaultTransport.
	// Redirects 307 and 308 are followed: the answer opens only if the runtime sealed it. Others would drop the call, and are a Problem.
	//
	// Frequent calls go in frames, on connections that are upgraded from HTTP. They use Timeout and the settings of the Transport.
	// Every call is an HTTP request if the client has a Jar, or a Transport that is no *http.Transport.
	HTTP *http.Client
	// Target has the values that the caller pins. Deployments need no Code.
	Target Target
	// Once keeps Call and Start from repeating a call that may have run. A restarted runtime does not remember earlier calls. So a host can
	// let a call run, restart the runtime, deliver the call again, and show the refusal. With Once, the outcome of such a refusal is unknown,
	// also if the host is honest. Open sets it.
	Once bool
	// AskKey sends KeyRequest to the cluster. With it, a Client follows the rotations of a runtime under a policy: it asks before a request
	// if it has not for a minute, and when the host cannot open a request. While the cluster does not answer, requests go to the last
	// key. Without AskKey they go to Target.RuntimeKey until that is retired. Open sets it.
	AskKey func(context.Context) (api.PublicKeyReply, error)

	once  sync.Once
	state *knowledge // see known
}

// Share returns a Client with the same fields that shares all that c has learned, and will learn: session, key and states. Change its fields
// before you use it, for example HTTP or Once. The project and the runtime must stay.
func (c *Client) Share() *Client {
	return &Client{Endpoint: c.Endpoint, HTTP: c.HTTP, Target: c.Target, Once: c.Once, AskKey: c.AskKey, state: c.known()}
}

func (c *Client) known() *knowledge {
	c.once.Do(func() {
		if c.state == nil {
			c.state = &knowledge{asking: make(chan struct{}, 1)}
		}
	})
	return c.state
}

// knowledge is what a Client has learned from the cluster and the host.
type knowledge struct {
	newest askedKey
	seen   markSet
	asking chan struct{} // has a token while a caller looks for a session

	mu      sync.Mutex
	runtime *runtimeSays
	asked   time.Time // when it was asked for
	code    CodeHash  // the accepted code that was last in force, if that is known
	line    *mail.Line
	lineKey []byte    // that line goes to
	until   time.Time // when line is given up
	least   uint64    // revision that the runtime has proved
	marked  uint64    // version of the keys when the newest mark came
}

// currentLine returns the line to seal calls with. It returns nil if the runtime is older than lines.
func (c *Client) currentLine(runtime uint64, key []byte) (*mail.Line, error) {
	if runtime < 4 {
		return nil, nil
	}
	known := c.known()
	known.mu.Lock()
	defer known.mu.Unlock()
	if known.line != nil && bytes.Equal(known.lineKey, key) && time.Now().Before(known.until) {
		return known.line, nil
	}
	to, err := mail.ParseRecipient(key)
	if err != nil {
		return nil, fmt.Errorf("functions: the runtime's key: %w", err)
	}
	if known.line, err = mail.NewLine(to); err != nil {
		return nil, err
	}
	known.lineKey, known.until = key, time.Now().Add(mail.LineTime)
	return known.line, nil
}

// Call runs one function with its arguments, a JSON array, and returns its result. OutcomeOf says what became of a call that has failed.
//
// Call repeats a call only after a sealed refusal: for its session, for its revision, or because other code that Target accepts is in
// force. Without Once, a hostile host can use this to get a call made up to three times. A call from Start happens twice only if the
// host also sets its clock ahead by a day.
func (c *Client) Call(ctx context.Context, function string, args []byte) (Result, error) {
	return c.call(ctx, function, wire.CallMessage{Invocation: wire.NewInvocation(), Args: args})
}

// Start hands a call to the runtime without waiting for it, and returns the id for Result. A call that was taken runs to its end, also
// after a crash. Its changes happen once, and its requests with fetch may happen again. The id is valid beside an error whose outcome
// is unknown. Results are kept for a day.
func (c *Client) Start(ctx context.Context, function string, args []byte) (Invocation, error) {
	id := wire.NewInvocation()
	_, err := c.call(ctx, function, wire.CallMessage{Invocation: id, Args: args, Later: true})
	return id, err
}

// Result returns the result of a call from Start, or ErrPending while the call has not ended. The outcome of an error is that of the
// started call.
func (c *Client) Result(ctx context.Context, id Invocation) (Result, error) {
	var answer *wire.ReplyMessage
	runtime, err := c.currentRuntime(ctx, false)
	if err == nil {
		answer, err = c.callOnce(ctx, runtime, "result", wire.CallMessage{Invocation: wire.NewInvocation(), Args: []byte("[]"), Result: id[:]})
	}
	if err != nil {
		return Result{}, wire.MayHaveRun(err)
	}
	return resultOf(answer, wire.KindResult)
}

func (c *Client) call(ctx context.Context, function string, m wire.CallMessage) (result Result, err error) {
	const attempts = 3
	newSession, mayHaveRun := false, false
	known := c.known()
	for attempt := 1; ; attempt++ {
		var runtime runtimeSays
		var answer *wire.ReplyMessage
		if runtime, err = c.currentRuntime(ctx, newSession); err != nil {
			err = wire.NotSent(err)
		} else if answer, err = c.callOnce(ctx, runtime, function, m); err == nil {
			result, err = resultOf(answer, wire.KindCall)
		}
		if err != nil && mayHaveRun {
			err = wire.MayHaveRun(err)
		}
		refused, ok := errors.AsType[*CallError](err)
		if !ok || refused.Fetched {
			return result, err
		}
		otherCode := refused.Code != CodePromise && c.Target.accepts(refused.InForce)
		if otherCode {
			known.mu.Lock()
			known.code = refused.InForce
			known.mu.Unlock()
		}
		if newSession = refused.Code == CodeStaleSession || refused.Code == CodeOutdated; newSession {
			c.forget(runtime)
		}
		mayHaveRun = mayHaveRun || OutcomeOf(refused) == OutcomeUnknown
		// Once holds for Start too. A stored result prevents a second run, but the host's clock can let that result expire.
		if (!newSession && !otherCode) || (mayHaveRun && c.Once) || attempt == attempts {
			return result, err
		}
	}
}

// callOnce makes one attempt, with the accepted code that was last in force.
func (c *Client) callOnce(ctx context.Context, runtime runtimeSays, function string, m wire.CallMessage) (*wire.ReplyMessage, error) {
	to := c.Target
	known := c.known()
	known.mu.Lock()
	if to.accepts(known.code) && known.code != to.Code {
		to.Code, to.Codes = known.code, append(slices.Clone(to.Codes), to.Code)
	}
	known.mu.Unlock()
	m.Session, m.Seen = runtime.session, known.seen.marks()
	speaks, err := c.provenRevision(ctx, runtime, function)
	if err != nil {
		return nil, wire.NotSent(err)
	}
	if len(m.Seen) > 0 {
		if speaks == 1 {
			return nil, wire.NotSent(fmt.Errorf("%w: it runs the first software release, which cannot detect a rollback of data that this caller has seen", ErrOutdated))
		}
		speaks = max(speaks, wire.SinceStates) // an older runtime refuses the call itself
	}
	answer, err := c.exchangeBy(ctx, c.callSender(&to, function), func(key []byte) (any, *mail.ReplyOpener, error) {
		line, err := c.currentLine(runtime.revision, key)
		if err != nil {
			return nil, nil, err
		}
		to.RuntimeKey = key
		return callDocument(to, function, m, speaks, line)
	})
	if err != nil {
		return nil, err
	}
	if err := known.seen.learn(m.Seen, answer); err != nil {
		return nil, wire.MayHaveRun(err)
	}
	return c.noteKeyVersion(answer), nil
}

// callDocument seals a call, and returns the body of its HTTP request.
func callDocument(to Target, function string, m wire.CallMessage, revision uint64, line *mail.Line) (any, *mail.ReplyOpener, error) {
	sealed, opener, err := sealCall(to, function, m, revision, line)
	if err != nil {
		return nil, nil, err
	}
	return wire.CallDocument{CodeHash: to.Code.String(), Request: sealed}, opener.reply, nil
}
