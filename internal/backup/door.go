package backup

import (
	"bytes"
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

// Path is where a Door is on the listener of its process.
const Path = "/backup"

// accessName is the file in the data directory of a running process that says how to reach its Door.
const accessName = "backup-access.json"

// access is its content. It is written by a process at each start. Who can read it can read the encrypted data as well.
type access struct {
	URL   string `json:"url"`
	Token string `json:"token"`
}

// outcomeTrailer says after a backup why it is not whole. It is empty for one that is.
const outcomeTrailer = "Claviger-Backup-Failed"

// maxRequest bounds the names of stores in a request, in bytes.
const maxRequest = 32 << 20

// Request asks for a backup.
type Request struct {
	Stores []string `json:"stores"` // names of those whose files are there
}

// Door makes backups for whoever can read the data directory: strangers on the network do not know the token in it. It makes one at a time.
type Door struct {
	token string
	busy  atomic.Bool
	write func(context.Context, *Request, io.Writer) error
}

// NewDoor writes into the data directory how the Door is reached, which is at an address of this process. Write makes a backup.
func NewDoor(dir string, at net.Addr, write func(context.Context, *Request, io.Writer) error) (*Door, error) {
	d := &Door{token: rand.Text(), write: write}
	host, port, err := net.SplitHostPort(at.String())
	if err != nil {
		return nil, err
	}
	if ip := net.ParseIP(host); ip == nil || ip.IsUnspecified() {
		host = "127.0.0.1"
	}
	raw, err := json.Marshal(access{"http://" + net.JoinHostPort(host, port) + Path, d.token})
	if err != nil {
		return nil, err
	}
	return d, durable.Replace(filepath.Join(dir, accessName), append(raw, '\n'), 0o600)
}

// With serves the Door at Path to who may use it, and the handler elsewhere: an app may have a page of that name.
func (d *Door) With(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == Path && d.knows(r) {
			d.ServeHTTP(w, r)
			return
		}
		h.ServeHTTP(w, r)
	})
}

// knows reports whether a request shows the token.
func (d *Door) knows(r *http.Request) bool {
	shown, _ := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	return (r.Method == http.MethodPost || r.Method == http.MethodHead) && subtle.ConstantTimeCompare([]byte(shown), []byte(d.token)) == 1
}

// ServeHTTP implements http.Handler.
func (d *Door) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if !d.knows(r) {
		httpserver.Refuse(w, http.StatusNotFound, "not_found", "not found")
		return
	}
	if r.Method == http.MethodHead { // see Running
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
	body, err := httpserver.ReadBody(w, r, maxRequest, nil)
	var asked Request
	if err == nil {
		err = json.Unmarshal(body, &asked)
	}
	if err != nil {
		httpserver.Refuse(w, http.StatusBadRequest, "bad_request", err.Error())
		return
	}
	// It lasts as long as the reader takes it: see httpserver.Stall.
	c := http.NewResponseController(w)
	_, _ = c.SetReadDeadline(time.Time{}), c.SetWriteDeadline(time.Time{})
	out := &begun{w: w}
	if err := d.write(r.Context(), &asked, out); err != nil {
		if !out.any {
			httpserver.Refuse(w, http.StatusServiceUnavailable, "failed", err.Error())
			return
		}
		w.Header().Set(http.TrailerPrefix+outcomeTrailer, strings.Join(strings.Fields(err.Error()), " "))
	}
}

const contentType = "application/zip"

// begun sends the header with the first bytes, so that until then there can be a refusal.
type begun struct {
	w   http.ResponseWriter
	any bool
}

func (b *begun) Write(p []byte) (int, error) {
	if !b.any {
		b.any = true
		b.w.Header().Set("Content-Type", contentType)
		b.w.Header().Set("Cache-Control", "no-store")
		b.w.WriteHeader(http.StatusOK)
		if err := http.NewResponseController(b.w).Flush(); err != nil { // else a short answer has no trailer
			return 0, err
		}
	}
	return b.w.Write(p)
}

// ErrNotRunning says that no process answers for a data directory.
var ErrNotRunning = errors.New("no running app or function host uses that data directory")

// accessTo reads how the process is reached that has its data in a directory.
func accessTo(dir, url string) (*access, error) {
	raw, err := durable.Read(filepath.Join(dir, accessName), 4<<10)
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

// ask sends a request to the process that has its data in a directory, or says with ErrNotRunning that there is none.
func ask(ctx context.Context, dir, url, method string, body io.Reader) (*http.Response, error) {
	a, err := accessTo(dir, url)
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

// send sends a request whose answer is of a kind.
func (a *access) send(ctx context.Context, req *http.Request, kind string) (*http.Response, error) {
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
	if res.StatusCode == http.StatusNotFound || (res.StatusCode == http.StatusOK && res.Header.Get("Content-Type") != kind) {
		return nil, errors.Join(fmt.Errorf("%w: another process answers at %s", ErrNotRunning, redact.URL(a.URL)), res.Body.Close())
	}
	return res, nil
}

// runningTime bounds the question whether a process runs.
const runningTime = 5 * time.Second

// Running reports whether a process answers that has its data in a directory.
func Running(ctx context.Context, dir string) bool {
	ctx, cancel := context.WithTimeout(ctx, runningTime)
	defer cancel()
	res, err := ask(ctx, dir, "", http.MethodHead, nil)
	if err != nil {
		return false
	}
	return res.Body.Close() == nil && res.StatusCode == http.StatusNoContent
}

// Fetch asks the process that has its data in a directory for a backup. URL may be empty: it is for processes whose address is another one from
// here.
func Fetch(ctx context.Context, dir, url string, r Request, to io.Writer) error {
	body, err := json.Marshal(r)
	if err != nil {
		return err
	}
	res, err := ask(ctx, dir, url, http.MethodPost, bytes.NewReader(body))
	if err != nil {
		return err
	}
	defer res.Body.Close()
	switch res.StatusCode {
	case http.StatusOK:
	default:
		var p httpserver.Problem
		if raw, err := io.ReadAll(io.LimitReader(res.Body, 16<<10)); err != nil || json.Unmarshal(raw, &p) != nil || p.Detail == "" {
			p.Detail = strings.TrimSuffix(res.Status+": "+gateway.Explain(res), ": ")
		}
		return errors.New(p.Detail)
	}
	return Receive(res, to)
}

// Receive copies the backup in a successful response, and fails unless it is complete.
func Receive(res *http.Response, to io.Writer) error {
	_, err := io.Copy(to, res.Body)
	if _, here := errors.AsType[*fs.PathError](err); here { // the disk for the backup is full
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
