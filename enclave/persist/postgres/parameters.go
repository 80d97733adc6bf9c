package postgres

import (
	"encoding/binary"
	"errors"
	"io"
)

// maxParameters bounds what a server may report of its settings on one connection, in bytes. pgx keeps them all. PostgreSQL has some
// fifteen, and reports those that change.
const maxParameters = 1 << 20

var errParameters = errors.New("postgres: the server sent too many parameter status messages")

// parameters is what a server says, up to the first message that has too much of its settings.
type parameters struct {
	io.Reader
	head [5]byte // type and length of a message
	have int     // bytes of head
	skip int     // bytes of the message that are still to come
	size int     // of the settings so far
}

// Read implements io.Reader.
func (m *parameters) Read(p []byte) (int, error) {
	n, err := m.Reader.Read(p)
	for rest := p[:n]; len(rest) > 0; {
		if m.skip > 0 {
			step := min(m.skip, len(rest))
			m.skip, rest = m.skip-step, rest[step:]
			continue
		}
		step := copy(m.head[m.have:], rest)
		m.have, rest = m.have+step, rest[step:]
		if m.have < len(m.head) {
			break
		}
		m.have, m.skip = 0, max(int(binary.BigEndian.Uint32(m.head[1:]))-4, 0) // the length counts itself
		if m.head[0] != 'S' {
			continue
		}
		if m.size += len(m.head) + m.skip; m.size > maxParameters {
			return 0, errParameters
		}
	}
	return n, err
}
