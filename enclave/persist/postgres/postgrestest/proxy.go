package postgrestest

import (
	"bytes"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
)

// Proxy forwards connections from a local address to a [Server], and drops or delays messages on demand.
type Proxy struct {
	listener net.Listener
	socket   string
	received atomic.Int64

	mu      sync.Mutex
	conns   map[net.Conn]bool
	ended   bool
	refuse  bool          // takes no new connections
	lose    loss          // what happens to the next commit
	lost    chan struct{} // closed when that has happened
	passing chan struct{} // closed while answers pass
	delay   time.Duration // of each answer
}

type loss int

const (
	nothing loss = iota
	request
	answer
)

// NewProxy starts a Proxy, which ends with the test.
func NewProxy(t testing.TB, s *Server) *Proxy {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := &Proxy{listener: l, socket: s.Socket(), conns: map[net.Conn]bool{}, passing: make(chan struct{})}
	close(p.passing)
	var all sync.WaitGroup
	all.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			all.Go(func() { p.serve(c) })
		}
	})
	t.Cleanup(func() {
		l.Close()
		p.Release()
		p.mu.Lock()
		p.ended = true
		p.mu.Unlock()
		p.Cut()
		all.Wait()
	})
	return p
}

// URL connects through the Proxy. Statements go as text, so that the Proxy can read them.
func (p *Proxy) URL() string {
	return fmt.Sprintf("postgres://%s@%s/%s?sslmode=disable&default_query_exec_mode=exec", Role, p.listener.Addr(), Database)
}

// Received is how many bytes clients have sent.
func (p *Proxy) Received() int64 { return p.received.Load() }

// LoseRequest cuts the connection that sends the next commit, before the server gets it. The channel is closed then.
func (p *Proxy) LoseRequest() <-chan struct{} { return p.loseNext(request) }

// LoseAnswer cuts the connection that sends the next commit, once the server has confirmed it. The channel is closed then.
func (p *Proxy) LoseAnswer() <-chan struct{} { return p.loseNext(answer) }

func (p *Proxy) loseNext(l loss) <-chan struct{} {
	lost := make(chan struct{})
	p.set(func() { p.lose, p.lost = l, lost })
	return lost
}

// Refuse closes new connections at once, or takes them again.
func (p *Proxy) Refuse(on bool) { p.set(func() { p.refuse = on }) }

// Hold keeps back all answers until Release.
func (p *Proxy) Hold() { p.set(func() { p.passing = make(chan struct{}) }) }

// Release lets answers pass, those that were held back first.
func (p *Proxy) Release() {
	p.set(func() {
		select {
		case <-p.passing:
		default:
			close(p.passing)
		}
	})
}

// Delay adds latency to each answer.
func (p *Proxy) Delay(d time.Duration) { p.set(func() { p.delay = d }) }

// Cut ends all connections.
func (p *Proxy) Cut() {
	p.set(func() {
		for c := range p.conns {
			c.Close()
		}
	})
}

func (p *Proxy) set(change func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	change()
}

// take consumes the fault that is scheduled for the next commit. It also returns the channel to close after the fault.
func (p *Proxy) take() (l loss, lost chan struct{}) {
	p.set(func() { l, lost, p.lose = p.lose, p.lost, nothing })
	return l, lost
}

// add keeps a connection for Cut, and refuses it when it came too late.
func (p *Proxy) add(c net.Conn) (ok bool) {
	p.set(func() {
		if ok = !p.refuse && !p.ended; ok {
			p.conns[c] = true
		}
	})
	return ok
}

func (p *Proxy) remove(c net.Conn) {
	c.Close()
	p.set(func() { delete(p.conns, c) })
}

func (p *Proxy) serve(client net.Conn) {
	defer p.remove(client)
	if !p.add(client) {
		return
	}
	server, err := net.Dial("unix", p.socket)
	if err != nil {
		return
	}
	defer p.remove(server)
	if !p.add(server) {
		return
	}
	var losing atomic.Pointer[chan struct{}]
	var back sync.WaitGroup
	defer back.Wait()
	defer server.Close()
	back.Go(func() { p.answers(client, server, &losing) })
	p.requests(client, server, &losing)
}

// requests passes messages on to the server.
func (p *Proxy) requests(client, server net.Conn, losing *atomic.Pointer[chan struct{}]) {
	messages := pgproto3.NewBackend(client, client)
	m, err := messages.ReceiveStartupMessage()
	for ; err == nil; m, err = messages.Receive() {
		raw, err := m.Encode(nil)
		if err != nil {
			return
		}
		p.received.Add(int64(len(raw)))
		if commits(m) {
			switch l, lost := p.take(); l {
			case request:
				close(lost)
				return
			case answer:
				losing.Store(&lost)
			}
		}
		if _, err := server.Write(raw); err != nil {
			return
		}
	}
}

func commits(m pgproto3.FrontendMessage) bool {
	parse, ok := m.(*pgproto3.Parse)
	return ok && strings.EqualFold(parse.Query, "commit")
}

// answers forwards the server's messages. To lose the answer to a commit, it stops at the confirmation.
func (p *Proxy) answers(client, server net.Conn, losing *atomic.Pointer[chan struct{}]) {
	defer client.Close()
	buf := make([]byte, 64<<10)
	var lost []byte
	for {
		n, err := server.Read(buf)
		if err != nil {
			return
		}
		if done := losing.Load(); done != nil {
			if lost = append(lost, buf[:n]...); bytes.Contains(lost, []byte("COMMIT\x00")) {
				close(*done)
				return
			}
			continue
		}
		var passing chan struct{}
		var delay time.Duration
		p.set(func() { passing, delay = p.passing, p.delay })
		<-passing
		time.Sleep(delay)
		if _, err := client.Write(buf[:n]); err != nil {
			return
		}
	}
}
