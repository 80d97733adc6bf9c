package backup

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/gateway"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/redact"
	"github.com/claviger/claviger/internal/tcp"
)

// Path is the URL path of the backup endpoint.
const Path = "/backup"

// accessName is the file in the data directory that tells clients how to reach the backup endpoint of the running process.
const accessName = "backup-access.json"

// access is the content of that file, which a process rewrites at each start. The token grants nothing new: anyone who
// can read this file can also read the encrypted data next to it.
type access struct {
	URL   string `json:"url"`
	Token string `json:"token"`
}

// outcomeTrailer is the HTTP trailer that explains why a backup is incomplete. It is absent after a complete backup.
const outcomeTrailer = "Claviger-Backup-Failed"

// maxRequest bounds the size in bytes of a request's body, which lists the names of stores.
const maxRequest = 32 << 20

// Request is the body of a request for a backup.
type Request struct {
	Stores []string `json:"stores"` // the stores whose files the client has found in the data directory
	// Nonce asks for a proof that the backup was made for this request. See VerifyProof.
	Nonce []byte `json:"nonce,omitempty"`
}

// Door is the HTTP endpoint at which a running app or function host serves backups. A client must present a token from
// the data directory, so only those who can read that directory can use it. It makes one backup at a time.
type Door struct {
	token string
	busy  atomic.Bool
	write func(context.Context, *Request, io.Writer) error
}

// NewDoor creates a Door with a new token, and writes its URL and token to the data directory dir. The caller will serve
// the Door on addr. The Door calls writeBackup to make a backup.
func NewDoor(dir string, addr net.Addr, writeBackup func(context.Context, *Request, io.Writer) error) (*Door, error) {
	d := &Door{token: rand.Text(), write: writeBackup}
	host, port, err := net.SplitHostPort(addr.String())
	if err != nil {
		return nil, err
	}
	if ip := net.ParseIP(host); ip == nil || ip.IsUnspecified() {
		host = "127.0.0.1"
	}
	url := "http://" + net.JoinHostPort(host, port) + Path
	raw, err := json.Marshal(access{URL: url, Token: d.token})
	if err != nil {
		return nil, err
	}
	return d, durable.Replace(filepath.Join(dir, accessName), append(raw, '\n'), 0o600)
}

// With returns a handler that passes authorized requests for Path to the Door, and all other requests to h. A request for
// Path without the token goes to h too, because an app may have a page of its own there.
func (d *Door) With(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == Path && d.isAuthorized(r) {
			d.ServeHTTP(w, r)
			return
		}
		h.ServeHTTP(w, r)
	})
}

// isAuthorized reports whether r is a POST or HEAD request with the Door's token.
func (d *Door) isAuthorized(r *http.Request) bool {
	if r.Method != http.MethodPost && r.Method != http.MethodHead {
		return false
	}
	token := cmp.Or(httpserver.BearerToken(r), r.Header.Get("Authorization")) // the scheme is optional
	return subtle.ConstantTimeCompare([]byte(token), []byte(d.token)) == 1
}

// ServeHTTP implements http.Handler.
func (d *Door) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if !d.isAuthorized(r) {
		httpserver.Refuse(w, http.StatusNotFound, "not_found", "not found")
		return
	}
	if r.Method == http.MethodHead { // a liveness probe; see Running
		w.WriteHeader(http.StatusNoContent)
		return
	}
	d.ServeAuthorized(w, r)
}

// ServeAuthorized makes a backup for a request that the caller has authorized without the token.
func (d *Door) ServeAuthorized(w http.ResponseWriter, r *http.Request) {
	if !d.busy.CompareAndSwap(false, true) {
		httpserver.Refuse(w, http.StatusConflict, "busy", "another backup or a migration into a database is in progress: wait until it finishes")
		return
	}
	defer d.busy.Store(false)
	request, err := readRequest(w, r)
	if err != nil {
		httpserver.Refuse(w, http.StatusBadRequest, "bad_request", err.Error())
		return
	}

	clearDeadlines(http.NewResponseController(w))
	out := &lazyResponse{w: w, nonce: request.Nonce}
	if err := d.write(r.Context(), request, out); err != nil {
		if !out.started {
			httpserver.Refuse(w, http.StatusServiceUnavailable, "failed", err.Error())
			return
		}
		// The status has been sent, so report the error in a trailer, on one line.
		w.Header().Set(http.TrailerPrefix+outcomeTrailer, strings.Join(strings.Fields(err.Error()), " "))
	}
}

func readRequest(w http.ResponseWriter, r *http.Request) (*Request, error) {
	body, err := httpserver.ReadBody(w, r, maxRequest, nil)
	if err != nil {
		return nil, err
	}
	var request Request
	if err := json.Unmarshal(body, &request); err != nil {
		return nil, err
	}
	return &request, nil
}

// clearDeadlines lets a response take any amount of time. A client that stops reading still times out; see
// httpserver.Stall.
func clearDeadlines(c *http.ResponseController) {
	_ = c.SetReadDeadline(time.Time{})
	_ = c.SetWriteDeadline(time.Time{})
}

const contentType = "application/zip"

// lazyResponse sends the response header together with the first bytes of the backup. Until then, the handler can still
// respond with an error status.
type lazyResponse struct {
	w       http.ResponseWriter
	started bool
	nonce   []byte // of the request
}

func (r *lazyResponse) Write(p []byte) (int, error) {
	if !r.started {
		r.started = true
		r.w.Header().Set("Content-Type", contentType)
		r.w.Header().Set("Cache-Control", "no-store")
		r.w.WriteHeader(http.StatusOK)
		// Flushing forces chunked encoding, without which a short response could not have a trailer.
		if err := http.NewResponseController(r.w).Flush(); err != nil {
			return 0, err
		}
	}
	return r.w.Write(p)
}

// ErrNotRunning means that no running process that uses the data directory could be reached.
var ErrNotRunning = errors.New("no running app or function host uses that data directory")

// readAccess reads the endpoint's URL and token from the data directory. If url is not empty, it replaces the address.
func readAccess(dir, url string) (*access, error) {
	const maxAccessBytes = 4 << 10
	raw, err := durable.Read(filepath.Join(dir, accessName), maxAccessBytes)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w: it has no %s", ErrNotRunning, accessName)
	}
	if err != nil {
		return nil, err
	}
	var a access
	if err := json.Unmarshal(raw, &a); err != nil {
		return nil, fmt.Errorf("%w: %s: %w", ErrNotRunning, accessName, err)
	}
	if url != "" {
		a.URL = strings.TrimSuffix(url, "/") + Path
	}
	return &a, nil
}

// sendToDoor sends an authorized request to the backup endpoint of the process that uses the data directory. It returns
// ErrNotRunning if there is no such process.
func sendToDoor(ctx context.Context, dir, url, method string, body io.Reader) (*http.Response, error) {
	a, err := readAccess(dir, url)
	if err != nil {
		return nil, err
	}
	req, err := gateway.NewRequest(ctx, method, a.URL, body)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Authorization", "Bearer "+a.Token)
	return a.send(ctx, req, contentType)
}

// send sends a request without following redirects. It returns ErrNotRunning if the connection fails, or if the
// response comes from an unrelated process: it has status 404, or is successful but does not have the content type
// wantType.
func (a *access) send(ctx context.Context, req *http.Request, wantType string) (*http.Response, error) {
	client := http.Client{
		Transport:     &http.Transport{DialContext: tcp.Dialer{}.DialContext, DisableCompression: true, DisableKeepAlives: true},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	res, err := client.Do(req)
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if err != nil {
		return nil, fmt.Errorf("%w: nothing answers at %s", ErrNotRunning, redact.URL(a.URL))
	}
	wrongType := res.StatusCode == http.StatusOK && res.Header.Get("Content-Type") != wantType
	if res.StatusCode == http.StatusNotFound || wrongType {
		err := fmt.Errorf("%w: another process answers at %s", ErrNotRunning, redact.URL(a.URL))
		return nil, errors.Join(err, res.Body.Close())
	}
	return res, nil
}

// runningTimeout is how long Running waits for a response.
const runningTimeout = 5 * time.Second

// Running reports whether a process that uses the data directory dir responds at its backup endpoint.
func Running(ctx context.Context, dir string) bool {
	ctx, cancel := context.WithTimeout(ctx, runningTimeout)
	defer cancel()
	res, err := sendToDoor(ctx, dir, "", http.MethodHead, nil)
	if err != nil {
		return false
	}
	return res.Body.Close() == nil && res.StatusCode == http.StatusNoContent
}

// Fetch requests a backup from the process that uses the data directory dir, and writes it to w. url is usually empty.
// Set it if the caller must use a different address than the one that the process has recorded in the directory.
func Fetch(ctx context.Context, dir, url string, r Request, w io.Writer) error {
	body, err := json.Marshal(r)
	if err != nil {
		return err
	}
	res, err := sendToDoor(ctx, dir, url, http.MethodPost, bytes.NewReader(body))
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return responseError(res)
	}
	return Receive(res, w)
}

// responseError returns the error for an unsuccessful response. It uses the server's explanation if the body has one, and
// otherwise the status.
func responseError(res *http.Response) error {
	const maxProblemBytes = 16 << 10
	var p httpserver.Problem
	raw, err := io.ReadAll(io.LimitReader(res.Body, maxProblemBytes))
	if err != nil || json.Unmarshal(raw, &p) != nil || p.Detail == "" {
		return errors.New(strings.TrimSuffix(res.Status+": "+gateway.Explain(res), ": ")) // no colon is left if Explain has nothing to add
	}
	return errors.New(p.Detail)
}

// Receive copies the backup from the body of a successful response. It returns an error unless the backup is complete.
func Receive(res *http.Response, to io.Writer) error {
	_, err := io.Copy(to, res.Body)
	if _, local := errors.AsType[*fs.PathError](err); local { // writing the file failed, for example because the disk is full
		return err
	}
	if err != nil {
		return fmt.Errorf("the process sent an incomplete backup: %w", err)
	}
	if why := res.Trailer.Get(outcomeTrailer); why != "" {
		return errors.New(why)
	}
	return nil
}
