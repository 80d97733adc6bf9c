package client

import (
	"bytes"
	"cmp"
	"context"
	"crypto"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/internal/gateway"
	"github.com/claviger/claviger/internal/redact"
	"github.com/claviger/claviger/internal/revision"
	"github.com/claviger/claviger/kds/api"
)

// Target is what a caller pins: all of it comes from sources it trusts, none of
// it from the function host.
type Target struct {
	// RuntimeKey is the raw X25519 public key that the key service states, under
	// the cluster's signature, for ("functions/invoke", x25519) of root generation 1 under Runtime.
	RuntimeKey []byte
	// KeyVersion is the counter in that statement, if it is known. Each rotation of a policy's keys adds one.
	KeyVersion uint64
	// Runtime is the runtime's canonical constraint.
	Runtime string
	// Project and Code say which function's owner and code the caller means.
	Project ProjectID
	Code    CodeHash
	// Arguments are the most bytes that the project takes, if those are not MaxArgs.
	Arguments int64
	// Codes are further versions of the code that the caller trusts, such as the next
	// one: a Client calls whichever of them and Code is in force. Runtimes from before revision 3
	// do not say which that is, and get calls for Code only.
	Codes []CodeHash
	// Promise is the least that the owner has to promise about the data that functions
	// store: DataCode or DataSealed. The code must then have taken over data of Codes
	// only; the zero CodeHash among them stands for data that all code of the project
	// shares. Empty and DataProject demand nothing. Runtimes that know no promises are
	// refused: ErrOutdated.
	Promise string
	// Key is the caller's, CallerKeySize bytes, for a project that lists its callers.
	Key []byte
	// TellOwner lets the project's owner read what the calls log and how they fail, if the owner has asked for that with
	// Settings.Logs. Runtimes from before revision 4 tell nobody.
	TellOwner bool
	// Registered refuses a host that keeps the project without a register in the cluster, and so could bring back an older state
	// of it. Runtimes that cannot say so are refused: ErrOutdated.
	Registered bool
}

// demands adds to a call what the caller demands beside its code.
func (t *Target) demands(m wire.CallMessage) wire.CallMessage {
	if t.Promise != "" && t.Promise != DataProject {
		m.Promise, m.Trusted = t.Promise, t.Codes
	}
	m.Key, m.TellOwner, m.Registered = t.Key, t.TellOwner, t.Registered
	return m
}

// accepts reports whether a Client may go on with that code.
func (t *Target) accepts(code CodeHash) bool {
	return code != (CodeHash{}) && (code == t.Code || slices.Contains(t.Codes, code))
}

// Result is what a function returned.
type Result struct {
	Value         json.RawMessage
	Logs          []LogLine
	LogsTruncated bool
}

// SealCall seals a call of one function with its arguments, a JSON array, under a
// fresh invocation id. Sending the sealed call twice runs it at most once. Every
// runtime understands it, or answers that it is too old for a promise. The call is
// for Target.Code, and takes the project's data as it is: only a Client notices older data.
func SealCall(t Target, session Session, function string, args []byte) (sealed []byte, reply *CallOpener, err error) {
	needs, _ := revision.Of(t.demands(wire.CallMessage{}))
	return sealCall(t, function, wire.CallMessage{Session: session, Invocation: wire.NewInvocation(), Args: args}, needs, nil)
}

// sealCall seals a call for a runtime that speaks a revision; on a line, if there is one.
func sealCall(t Target, function string, m wire.CallMessage, runtime uint64, line *mail.Line) (sealed []byte, reply *CallOpener, err error) {
	if err := wire.CheckFunction(function); err != nil {
		return nil, nil, err
	}
	if most := min(cmp.Or(t.Arguments, MaxArgs), MostArgs); int64(len(m.Args)) > most {
		return nil, nil, fmt.Errorf("%w: arguments have up to %d bytes, not %d; raise limits.arguments in the project's settings", ErrTooLarge, most, len(m.Args))
	}
	if len(t.Key) != 0 && len(t.Key) != CallerKeySize {
		return nil, nil, fmt.Errorf("%w: a caller's key has %d bytes, not %d", ErrFormat, CallerKeySize, len(t.Key))
	}
	m = t.demands(m)
	m.Reader = wire.Speaks
	body, err := wire.EncodeRequest(m, runtime)
	if err != nil {
		return nil, nil, fmt.Errorf("functions: encoding the call: %w", err)
	}
	var opener *mail.ReplyOpener
	info := wire.CallInfo(t.Runtime, t.Project, function, t.Code)
	if line != nil {
		sealed, opener, err = line.SealRequest(info, nil, body)
	} else {
		to, kerr := mail.ParseRecipient(t.RuntimeKey)
		if kerr != nil {
			return nil, nil, fmt.Errorf("functions: the runtime's key: %w", kerr)
		}
		sealed, opener, err = mail.SealRequest(to, info, nil, body)
	}
	if err != nil {
		return nil, nil, err
	}
	return sealed, &CallOpener{opener}, nil
}

// CallOpener opens the reply to one sealed call.
type CallOpener struct{ reply *mail.ReplyOpener }

// OpenReply returns what the function returned, or the enclave's refusal as a
// CallError. ErrReply says that the answer did not come from the enclave.
func (o *CallOpener) OpenReply(sealed []byte) (Result, error) {
	m, err := wire.OpenReply(o.reply, sealed)
	if err != nil {
		return Result{}, err
	}
	return resultOf(m)
}

func resultOf(m *wire.ReplyMessage) (Result, error) {
	if err := m.Err(); err != nil {
		return Result{}, err
	}
	return Result{Value: m.Value, Logs: wire.UnpackLogs(m.Logs), LogsTruncated: m.Truncated}, nil
}

// SealDeployment seals a signed deployment with its code to a runtime. Every
// runtime understands it, or answers that it is too old for the settings.
func SealDeployment(runtimeKey []byte, d Deployment, code []byte) (sealed []byte, reply *DeployOpener, err error) {
	needs, _ := revision.Of(d)
	return sealDeployment(runtimeKey, wire.DeployMessage{Deployment: d, Code: code}, needs)
}

func sealDeployment(runtimeKey []byte, m wire.DeployMessage, runtime uint64) (sealed []byte, reply *DeployOpener, err error) {
	d := &m.Deployment
	id, err := d.ProjectID()
	if err != nil {
		return nil, nil, err
	}
	to, err := mail.ParseRecipient(runtimeKey)
	if err != nil {
		return nil, nil, fmt.Errorf("functions: the runtime's key: %w", err)
	}
	m.Reader = wire.Speaks
	body, err := wire.EncodeRequest(m, runtime)
	if err != nil {
		return nil, nil, fmt.Errorf("functions: encoding the deployment: %w", err)
	}
	if len(body) > wire.MaxMessage {
		return nil, nil, fmt.Errorf("%w: the deployment has %d bytes", ErrTooLarge, len(body))
	}
	sealed, opener, err := mail.SealRequest(to, wire.DeployInfo(d.Runtime, id), nil, body)
	if err != nil {
		return nil, nil, err
	}
	return sealed, &DeployOpener{opener}, nil
}

// DeployOpener opens the reply to one sealed deployment.
type DeployOpener struct{ reply *mail.ReplyOpener }

// OpenReply returns the sequence number in force, which beside ErrStaleSequence is
// the one to exceed, or the enclave's refusal as a CallError.
func (o *DeployOpener) OpenReply(sealed []byte) (sequence uint64, err error) {
	d, err := o.Open(sealed)
	return d.Sequence, err
}

// Deployed is what a runtime says of a deployment.
type Deployed struct {
	// Sequence is the number in force; beside ErrStaleSequence it is the one to exceed.
	Sequence uint64
	// Origins are the versions whose data the code has taken over, at any time: the
	// Codes that callers with a Promise have to trust.
	Origins []CodeHash
}

// Open returns what the runtime says, or the enclave's refusal as a CallError.
func (o *DeployOpener) Open(sealed []byte) (Deployed, error) {
	m, err := wire.OpenReply(o.reply, sealed)
	if err != nil {
		return Deployed{}, err
	}
	return Deployed{m.Sequence, m.Origins}, m.Err()
}

// Client calls the functions of one project on one function host, which it does
// not trust. The host can tell which calls of a minute are of one Client. The zero
// Client refuses. It is safe for concurrent use.
type Client struct {
	// Endpoint is the host's base URL, such as http://fn.example:8080.
	Endpoint string
	// HTTP defaults to http.DefaultClient. Redirects 307 and 308 are followed: the answer
	// opens only if the runtime sealed it. Others would drop the call, and are a Problem.
	HTTP *http.Client
	// Target is what the caller pins; Code is not needed to deploy.
	Target Target
	// Once keeps Call from repeating a call that may have run. A runtime that is started again does not remember the calls before. So a
	// host that lets a call run, starts the runtime again and delivers the call once more gets a refusal that looks as if nothing had
	// run. With Once that is ErrUnknown, also in the rare case that the host is honest. Open sets it.
	Once bool
	// AskKey sends KeyRequest to the cluster. With it, a Client follows the rotations of a runtime under a policy: it asks before a request
	// if it has not for a minute, and when the host cannot open a request. While the cluster does not answer, requests go to the last
	// key. Without AskKey they go to Target.RuntimeKey until that is retired. Open sets it.
	AskKey func(context.Context) (api.PublicKeyReply, error)

	newest askedKey

	mu      sync.Mutex
	runtime *runtimeSays
	asked   time.Time // when it was asked for
	code    CodeHash  // the accepted code that was last in force, if that is known
	line    *mail.Line
	lineKey []byte    // that line goes to
	until   time.Time // when line is given up
	seen    []string  // marks of the newest states of the project's data
	over    []string  // marks that newer ones stand for
	least   uint64    // revision that the runtime has proved
}

// currentLine returns what to seal with for a runtime, nil for one that is older than lines.
func (c *Client) currentLine(runtime uint64, key []byte) (*mail.Line, error) {
	if runtime < 4 {
		return nil, nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.line != nil && bytes.Equal(c.lineKey, key) && time.Now().Before(c.until) {
		return c.line, nil
	}
	to, err := mail.ParseRecipient(key)
	if err != nil {
		return nil, fmt.Errorf("functions: the runtime's key: %w", err)
	}
	if c.line, err = mail.NewLine(to); err != nil {
		return nil, err
	}
	c.lineKey, c.until = key, time.Now().Add(mail.LineTime)
	return c.line, nil
}

// Call runs one function with its arguments, a JSON array, and returns its result.
// It repeats a call only when the enclave itself said, sealed, that it refused it:
// for its session, or because other code that Target accepts is in force. After any
// other failure to get an answer, whether the call happened is unknown: ErrUnknown.
//
// Without Once, a hostile host can so get a call made twice, or three times. A call
// from Start happens twice only if the host also sets its clock ahead by a day.
func (c *Client) Call(ctx context.Context, function string, args []byte) (Result, error) {
	return c.call(ctx, function, wire.CallMessage{Invocation: wire.NewInvocation(), Args: args})
}

// Start has the runtime take a call and run it by itself, and returns what to ask Result with. Once it is taken, it runs
// to its end whatever crashes: what the function stores happens once, what it fetches may happen again. Beside an error
// that matches ErrUnknown the call may have been taken: Result tells if it has. Without a result, the request may still be
// on its way. Results are kept for a day.
func (c *Client) Start(ctx context.Context, function string, args []byte) (Invocation, error) {
	id := wire.NewInvocation()
	_, err := c.call(ctx, function, wire.CallMessage{Invocation: id, Args: args, Later: true})
	return id, err
}

// Result returns what came of a call from Start, as Call does; ErrPending while it has not ended.
func (c *Client) Result(ctx context.Context, id Invocation) (Result, error) {
	runtime, err := c.currentRuntime(ctx, false)
	if err != nil {
		return Result{}, err
	}
	return c.callOnce(ctx, runtime, "result", wire.CallMessage{Invocation: wire.NewInvocation(), Args: []byte("[]"), Result: id[:]})
}

func (c *Client) call(ctx context.Context, function string, m wire.CallMessage) (Result, error) {
	const attempts = 3
	again, ran := false, false // ran: perhaps
	for attempt := 1; ; attempt++ {
		var result Result
		runtime, err := c.currentRuntime(ctx, again)
		if err == nil {
			result, err = c.callOnce(ctx, runtime, function, m)
		}
		if err != nil && ran {
			err = unknown{err}
		}
		refused, _ := errors.AsType[*CallError](err)
		other := refused != nil && refused.Code != CodePromise && c.Target.accepts(refused.InForce)
		if other {
			c.mu.Lock()
			c.code = refused.InForce
			c.mu.Unlock()
		}
		forgotten := errors.Is(err, ErrStaleSession)
		if forgotten && c.Once { // the result of a call for later prevents a second run, but the host's clock can let it expire
			c.forget(runtime)
			return result, err
		}
		ran = ran || forgotten
		again = forgotten || errors.Is(err, ErrOutdated)
		if !again && !other || refused == nil || attempt == attempts {
			return result, err
		}
	}
}

// forget has the next call ask for another session.
func (c *Client) forget(runtime runtimeSays) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.runtime != nil && c.runtime.session == runtime.session {
		c.runtime = nil
	}
}

// callOnce makes one attempt, with the accepted code that was last in force.
func (c *Client) callOnce(ctx context.Context, runtime runtimeSays, function string, m wire.CallMessage) (Result, error) {
	to := c.Target
	c.mu.Lock()
	if to.accepts(c.code) && c.code != to.Code {
		to.Code, to.Codes = c.code, append(slices.Clone(to.Codes), to.Code)
	}
	c.mu.Unlock()
	m.Session, m.Seen = runtime.session, c.shows()
	speaks, err := c.truly(ctx, runtime, function)
	if err != nil {
		return Result{}, err
	}
	if len(m.Seen) > 0 {
		if speaks == 1 {
			return Result{}, fmt.Errorf("%w: it is of the first release, which cannot say whether the project's data is older than what this caller has seen", ErrOutdated)
		}
		speaks = max(speaks, wire.SinceStates) // the runtime itself says if it is older
	}
	var answer *wire.ReplyMessage
	sent := false
	err = c.withKey(ctx, func(key []byte) error {
		line, err := c.currentLine(runtime.revision, key)
		if err != nil {
			return err
		}
		to.RuntimeKey = key
		sealed, opener, err := sealCall(to, function, m, speaks, line)
		if err != nil {
			return err
		}
		sent = true
		answer, err = c.postCall(ctx, function, to.Code, sealed, opener)
		return err
	})
	if err != nil && sent {
		err = unknown{err}
	}
	if err != nil {
		return Result{}, err
	}
	if err := c.learn(m.Seen, answer); err != nil {
		return Result{}, unknown{err}
	}
	return resultOf(answer)
}

func (c *Client) postCall(ctx context.Context, function string, code CodeHash, sealed []byte, opener *CallOpener) (*wire.ReplyMessage, error) {
	reply, err := c.post(ctx, c.callPath(function), wire.CallDocument{CodeHash: code.String(), Request: sealed})
	if err != nil {
		return nil, err
	}
	return wire.OpenReply(opener.reply, reply)
}

// Deploy signs code as the owner and deploys it under a sequence number. It
// returns the sequence number in force; beside ErrStaleSequence that is the one
// to exceed. The project's name must give Target.Project.
func (c *Client) Deploy(ctx context.Context, owner crypto.Signer, project string, code []byte, sequence uint64) (uint64, error) {
	d, err := c.DeployWith(ctx, owner, project, code, sequence, Settings{})
	return d.Sequence, err
}

// DeployWith is Deploy with settings. ErrOutdated says that the runtime is older
// than they are; nothing was deployed then.
func (c *Client) DeployWith(ctx context.Context, owner crypto.Signer, project string, code []byte, sequence uint64, settings Settings) (Deployed, error) {
	return c.deploy(ctx, owner, project, code, sequence, settings, false)
}

// DeployAnew is DeployWith where that returned ErrElsewhere: the project begins at this host without data, whatever another one has
// of it. Its functions get another project key than there, unless Adopt follows. The sequence number must exceed those of all earlier
// deployments, or the host could deliver one of them afterwards.
func (c *Client) DeployAnew(ctx context.Context, owner crypto.Signer, project string, code []byte, sequence uint64, settings Settings) (Deployed, error) {
	d, err := c.deploy(ctx, owner, project, code, sequence, settings, true)
	if errors.Is(err, ErrStaleSession) {
		if _, err := c.currentRuntime(ctx, true); err != nil {
			return Deployed{}, err
		}
		return c.deploy(ctx, owner, project, code, sequence, settings, true)
	}
	return d, err
}

func (c *Client) deploy(ctx context.Context, owner crypto.Signer, project string, code []byte, sequence uint64, settings Settings, anew bool) (Deployed, error) {
	d, err := SignDeploymentWith(owner, project, c.Target.Runtime, code, sequence, settings)
	if err != nil {
		return Deployed{}, err
	}
	id, err := ProjectIDOf(owner.Public().(ed25519.PublicKey), project)
	if err != nil {
		return Deployed{}, err
	}
	if id != c.Target.Project {
		return Deployed{}, fmt.Errorf("%w: owner and name give project %s, not %s", ErrConfig, id, c.Target.Project)
	}
	runtime, err := c.currentRuntime(ctx, false)
	if err != nil {
		return Deployed{}, err
	}
	m := wire.DeployMessage{Deployment: d, Code: code}
	if anew {
		order, err := wire.SignOrder(owner, c.Target.Runtime, runtime.session, wire.OrderMessage{Do: wire.OrderAnew, Project: project, After: sequence})
		if err != nil {
			return Deployed{}, err
		}
		if m.Anew, err = wire.Codec.Marshal(order); err != nil {
			return Deployed{}, err
		}
	}
	var deployed Deployed
	err = c.withKey(ctx, func(key []byte) error {
		sealed, opener, err := sealDeployment(key, m, runtime.revision)
		if err != nil {
			return err
		}
		reply, err := c.post(ctx, "/v1/projects/"+id.String()+"/deployments", wire.DeployDocument{Request: sealed})
		if err != nil {
			return unknown{err}
		}
		if deployed, err = opener.Open(reply); errors.Is(err, ErrReply) {
			return unknown{err}
		}
		return err
	})
	return deployed, err
}

// runtimeSays is what a host says of its runtime. A false session makes the runtime
// refuse. So does a false revision, or the client does without what came later.
type runtimeSays struct {
	session  Session
	revision uint64
	first    bool // the runtime itself says that it is of the first release
}

// currentRuntime returns what to seal requests for, asking the host when there is
// nothing yet or it did not hold.
func (c *Client) currentRuntime(ctx context.Context, again bool) (runtimeSays, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.runtime != nil && !again && !(c.Once && time.Since(c.asked) > wire.AskAgain) {
		return *c.runtime, nil
	}
	c.asked = time.Now()
	var doc wire.RuntimeDocument
	members := map[string]*string{"constraint": &doc.Constraint, "public_key": &doc.PublicKey, "session": &doc.Session}
	path := "/v1/runtime"
	if version := c.knownKey().version; version > 1 {
		path += "?" + wire.VersionParameter + "=" + strconv.FormatUint(version, 10)
	}
	says, err := c.do(ctx, http.MethodGet, path, nil, members)
	if err != nil {
		return runtimeSays{}, err
	}
	// Told early and clearly instead of by a request that does not open.
	if doc.Constraint != c.Target.Runtime {
		return runtimeSays{}, fmt.Errorf("%w: %s runs %q, the pinned runtime is %q", ErrWrongRuntime, redact.URL(c.Endpoint), doc.Constraint, c.Target.Runtime)
	}
	raw, err := wire.ParseBase64("session", doc.Session)
	if err != nil || len(raw) != wire.IDSize {
		return runtimeSays{}, fmt.Errorf("%w: the session", ErrFormat)
	}
	c.runtime = &runtimeSays{session: Session(raw), revision: says}
	return *c.runtime, nil
}

func (c *Client) post(ctx context.Context, path string, doc any) ([]byte, error) {
	raw, err := json.Marshal(doc)
	if err != nil {
		return nil, fmt.Errorf("functions: encoding the request: %w", err)
	}
	var reply string
	if _, err := c.do(ctx, http.MethodPost, path, raw, map[string]*string{"reply": &reply}); err != nil {
		return nil, err
	}
	return wire.ParseBase64("reply", reply)
}

// do exchanges one document, and returns the revision that the host says. A refusal
// in the clear is a Problem.
func (c *Client) do(ctx context.Context, method, path string, body []byte, members map[string]*string) (says uint64, err error) {
	if c.Endpoint == "" {
		return 0, fmt.Errorf("%w: set Endpoint", ErrConfig)
	}
	req, err := gateway.NewRequest(ctx, method, strings.TrimSuffix(c.Endpoint, "/")+path, bytes.NewReader(body))
	if err != nil {
		return 0, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	if body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	req.Header.Set(revision.Header, strconv.Itoa(wire.Speaks))
	resp, err := gateway.Do(c.HTTP, req)
	if err != nil {
		return 0, fmt.Errorf("functions: asking %s: %w", redact.URL(c.Endpoint), err)
	}
	defer resp.Body.Close()
	var raw bytes.Buffer
	raw.Grow(int(max(0, min(resp.ContentLength, 64<<10))) + bytes.MinRead) // what it reads at the end
	if _, err := raw.ReadFrom(io.LimitReader(resp.Body, wire.MaxDocument+1)); err != nil {
		return 0, fmt.Errorf("functions: the answer of %s: %w", redact.URL(c.Endpoint), err)
	}
	if resp.StatusCode != http.StatusOK {
		err := wire.ParseProblem(resp.StatusCode, raw.Bytes())
		if p, ok := errors.AsType[*Problem](err); ok && p.Code == wire.CodeUnknown {
			p.Detail = cmp.Or(gateway.Explain(resp), p.Detail)
		}
		return 0, err
	}
	if says, err = revision.Parse(resp.Header.Values(revision.Header)); err != nil {
		return 0, fmt.Errorf("%w: %w", ErrFormat, err)
	}
	if err = wire.ParseDocument(raw.Bytes(), members, true); err != nil && gateway.Explain(resp) != "" {
		err = fmt.Errorf("%w: %s", ErrFormat, gateway.Explain(resp))
	}
	return says, err
}
