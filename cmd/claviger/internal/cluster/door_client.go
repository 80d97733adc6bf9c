package cluster

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/httpserver"
)

const (
	doorDial = time.Second // short, because a node that restarts waits only a moment for a visitor
	doorTime = time.Minute // for one message
	doorRate = 100 << 10   // bytes of a file in a second, at least
)

var (
	errServes = errors.New("its setup endpoint is closed, because the node is serving")
	errSilent = errors.New("nothing answers on this port")
)

// doorClient talks to the door of one node. All answers are a stranger's word, until verify or a signature says more.
type doorClient struct {
	address string
	client  *http.Client
	pace    *rate.Limiter            // below the door's, to leave room for other commands from this address
	pinned  atomic.Pointer[[64]byte] // report data of the verified door

	connectTime time.Duration
	greeted     atomic.Bool // a server has shown a certificate
}

// newDoorClient shows the setup key, if there is one.
func newDoorClient(address string, setupKey ...tls.Certificate) *doorClient {
	c := &doorClient{address: address, connectTime: doorDial, pace: rate.NewLimiter(manageapi.Rate*4/5, manageapi.Burst/2)}
	config := &tls.Config{MinVersion: tls.VersionTLS13, ServerName: manageapi.ServerName, NextProtos: []string{"http/1.1"}, Certificates: setupKey,
		InsecureSkipVerify: true, // no authority vouches for a door; its evidence does
		VerifyConnection: func(s tls.ConnectionState) error {
			c.greeted.Store(true)
			if pinned := c.pinned.Load(); pinned != nil && *pinned != manageapi.ReportData(s.PeerCertificates[0]) {
				return errors.New("the process that answers is no longer the one that was verified")
			}
			return nil
		}}
	c.client = &http.Client{CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		Transport: &http.Transport{TLSClientConfig: config, DialContext: c.dial, TLSHandshakeTimeout: doorTime / 4,
			MaxResponseHeaderBytes: 16 << 10, DisableCompression: true, IdleConnTimeout: 5 * time.Second}}
	return c
}

// dial resolves the name first, so that a slow resolver does not use up the time for the connection.
func (c *doorClient) dial(ctx context.Context, network, address string) (conn net.Conn, err error) {
	host, port, _ := net.SplitHostPort(address)
	ips, err := net.DefaultResolver.LookupHost(ctx, host)
	for _, ip := range ips {
		if conn, err = (&net.Dialer{Timeout: c.connectTime}).DialContext(ctx, network, net.JoinHostPort(ip, port)); err == nil {
			break
		}
	}
	return conn, err
}

// doorOf returns the client for an address as 'cluster init --node' takes it.
func doorOf(address string) (*doorClient, error) {
	host, port, err := parseNodeAddress(address)
	return newDoorClient(hostPort(host, port+apiAbove)), err
}

// exchange sends a body, and gives an answer that is no refusal to read. Size is that of the longer of the two.
func (c *doorClient) exchange(ctx context.Context, method, path string, body io.Reader, size int64, read func(*http.Response) error) error {
	return c.exchangeWith(ctx, method, path, http.Header{}, body, size, read)
}

func (c *doorClient) exchangeWith(ctx context.Context, method, path string, header http.Header, body io.Reader, size int64, read func(*http.Response) error) error {
	if err := c.pace.Wait(ctx); err != nil {
		return fmt.Errorf("%s: %w: %w", c.address, errSilent, err)
	}
	ctx, cancel := context.WithTimeout(ctx, httpserver.Pace{Grace: doorTime, Rate: doorRate}.Time(size))
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, method, "https://"+c.address+path, body)
	if err != nil {
		return err
	}
	if request.Header = header; body != nil {
		if request.ContentLength = size; size == 0 {
			request.Body = http.NoBody
		}
	}
	answer, err := c.client.Do(request)
	if alert, ok := errors.AsType[*net.OpError](err); ok && alert.Op == "remote error" { // the API does not speak HTTP/1.1 by that name
		return fmt.Errorf("%s: %w", c.address, errServes)
	} else if err != nil {
		return fmt.Errorf("%s: %w: %s", c.address, errSilent, cli.OneLine(errors.Unwrap(err).Error()))
	}
	defer answer.Body.Close()
	if answer.StatusCode != http.StatusOK && answer.StatusCode != http.StatusPartialContent {
		var problem httpserver.Problem
		_ = json.NewDecoder(io.LimitReader(answer.Body, 16<<10)).Decode(&problem) // the status is told in any case
		return fmt.Errorf("%s %w (%d): %s", c.address, ErrRefused, answer.StatusCode, quoted(problem.Detail))
	}
	if err := read(answer); err != nil {
		return fmt.Errorf("%s%s: %w", c.address, path, err)
	}
	return nil
}

// quoted marks the words of a node. A stranger may have chosen them.
func quoted(text string) string { return fmt.Sprintf("%+.1000q", text) }

// call gets JSON, or posts a message and gets JSON.
func (c *doorClient) call(ctx context.Context, path string, message, answer any) error {
	read := func(r *http.Response) error { return decodeAnswer(r, answer) }
	if message == nil {
		return c.exchange(ctx, http.MethodGet, path, nil, 0, read)
	}
	raw, err := json.Marshal(message)
	if err != nil {
		return err
	}
	return c.exchange(ctx, http.MethodPost, path, bytes.NewReader(raw), int64(len(raw)), read)
}

func decodeAnswer(r *http.Response, v any) error {
	if err := json.NewDecoder(io.LimitReader(r.Body, manageapi.MaxMessage)).Decode(v); err != nil {
		return fmt.Errorf("the response is truncated, too large or malformed: %s", quoted(err.Error()))
	}
	return nil
}

func (c *doorClient) put(ctx context.Context, name string, content io.Reader, size int64) error {
	// An unread answer would end the connection, and each new one counts against the door's rate.
	return c.exchange(ctx, http.MethodPut, manageapi.FilesPath+name, content, size, func(r *http.Response) error { return decodeAnswer(r, new(bool)) })
}

// await asks for the status until it is as wanted. A node that serves ends the wait with errServes, unless it is about to restart.
func (c *doorClient) await(ctx context.Context, timeout time.Duration, restarts bool, wanted func(*manageapi.Status) bool) (*manageapi.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for reason := error(nil); ; {
		var s manageapi.Status
		err := c.call(ctx, manageapi.StatusPath, nil, &s)
		switch {
		case err == nil && wanted(&s):
			return &s, nil
		case err == nil:
			reason = c.problem(&s)
		case errors.Is(err, errServes) && !restarts:
			return nil, err
		case reason == nil || ctx.Err() == nil:
			reason = err
		}
		select {
		case <-ctx.Done():
			if errors.Is(reason, errSilent) {
				reason = fmt.Errorf("%w\nCheck the firewall and the machine's serial console. A node's address names its peer port, and this port is %d above it", reason, apiAbove)
			}
			return nil, fmt.Errorf("after %s: %w", timeout, reason)
		case <-time.After(awaitInterval):
		}
	}
}

func anyStatus(*manageapi.Status) bool { return true }

// needsPeople reports whether a node has done what it can do alone.
func needsPeople(s *manageapi.Status) bool {
	return s.Awaits != "" || s.State == manageapi.Waiting || s.State == manageapi.Holding
}

// problem tells what a node says of itself.
func (c *doorClient) problem(s *manageapi.Status) error {
	text := fmt.Sprintf("%s is %s", c.address, quoted(string(s.State)))
	if s.Problem != "" {
		return errors.New(text + ", and reports: " + quoted(s.Problem))
	}
	for _, line := range s.Log[max(0, len(s.Log)-6):] {
		text += "\n  its log: " + quoted(line)
	}
	return errors.New(text)
}
