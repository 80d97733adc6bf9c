package faulttest

import (
	"net"
	"sync"
)

// Pipes are the connections between servers of a test, which are named by N. The zero value has none.
type Pipes[N comparable] struct {
	mu   sync.Mutex
	ends map[*pipe[N]]bool
	held map[N]chan struct{}
	made map[[2]N]int
}

// pipe is the dialer's end of a connection.
type pipe[N comparable] struct {
	net.Conn
	pipes    *Pipes[N]
	from, to N
}

// Dial creates a connection. The end near belongs to the dialer, and far to the server that it dials.
func (p *Pipes[N]) Dial(from, to N) (near, far net.Conn) {
	a, b := net.Pipe()
	c := &pipe[N]{a, p, from, to}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ends == nil {
		p.ends, p.made = map[*pipe[N]]bool{}, map[[2]N]int{}
	}
	p.ends[c] = true
	p.made[[2]N{from, to}]++
	return c, b
}

// Dialled returns the number of connections that one server has opened to another, including closed ones.
func (p *Pipes[N]) Dialled(from, to N) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.made[[2]N{from, to}]
}

// Cut closes the connections for which f returns true.
func (p *Pipes[N]) Cut(f func(from, to N) bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.ends {
		if f(c.from, c.to) {
			c.Conn.Close()
			delete(p.ends, c)
		}
	}
}

// Hold delays the responses to a server's requests until release is called.
func (p *Pipes[N]) Hold(asker N) (release func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.held == nil {
		p.held = map[N]chan struct{}{}
	}
	gate := make(chan struct{})
	p.held[asker] = gate
	return sync.OnceFunc(func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.held[asker] == gate {
			delete(p.held, asker)
		}
		close(gate)
	})
}

func (c *pipe[N]) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.pipes.mu.Lock()
	held := c.pipes.held[c.from]
	c.pipes.mu.Unlock()
	if held != nil {
		<-held
	}
	return n, err
}

func (c *pipe[N]) Close() error {
	c.pipes.mu.Lock()
	delete(c.pipes.ends, c)
	c.pipes.mu.Unlock()
	return c.Conn.Close()
}
