package client

import (
	"context"
	"crypto"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/internal/redact"
)

// Copy describes what one host, or all hosts of one database, have of a project.
type Copy = wire.Copy

// The values of Copy.Role. It is empty for a copy that has had no part in a move.
const (
	RoleFrozen   = wire.RoleFrozen   // the project moves away, or has done so
	RoleThawed   = wire.RoleThawed   // its move was given up
	RoleArriving = wire.RoleArriving // pages are missing
	RoleArrived  = wire.RoleArrived
	RoleScript   = wire.RoleScript  // it has entries of the script that moves projects between earlier runtimes
	RoleDeleted  = wire.RoleDeleted // only its sequence number is left
)

// Copy describes the copy of a project that the host has. Runtimes from before revision 11 answer ErrOutdated.
func (c *Client) Copy(ctx context.Context, owner crypto.Signer, project string) (Copy, error) {
	return order[Copy](ctx, c, owner, wire.OrderMessage{Do: wire.OrderCopy, Project: project, Move: &wire.MoveOrder{Runtime: c.Target.Runtime}})
}

// DeleteCopy deletes the copy of a project with this Copy.Name. Every other copy refuses the order.
func (c *Client) DeleteCopy(ctx context.Context, owner crypto.Signer, project, name string) (Deleted, error) {
	return order[Deleted](ctx, c, owner, wire.OrderMessage{Do: wire.OrderDelete, Project: project, Move: &wire.MoveOrder{Copy: name}})
}

// Move takes a project with DataProject to another host. Call Inspect, then Begin unless Old is frozen, and then Finish. After an error, do the
// same again: the hosts remember how far the move is.
//
// Entries, secrets and all versions of the project's key go along. Within one runtime, so do accepted calls, results, the owner's log and the
// keys of code. The old host keeps a frozen copy, for Back or DeleteCopy.
type Move struct {
	From, To *Client // the Target of To names the project
	Owner    crypto.Signer
	Project  string
	Step     time.Duration // for each request; zero is no limit

	// Old and New are the copies as the last step has found or left them. New is zero if To has none.
	Old, New Copy
}

// step gives one request its time, and names the host in an error.
func (m *Move) step(ctx context.Context, c *Client, request func(context.Context) error) error {
	if m.Step > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, m.Step)
		defer cancel()
	}
	if err := request(ctx); err != nil {
		return fmt.Errorf("%s: %w", redact.URL(c.Endpoint), err)
	}
	return nil
}

// moveOrder gives an order of a move. The result stays as it is after an error.
func moveOrder[T any](ctx context.Context, m *Move, c *Client, do string, o wire.MoveOrder, result *T) error {
	return m.step(ctx, c, func(ctx context.Context) error {
		answer, err := order[T](ctx, c, m.Owner, wire.OrderMessage{Do: do, Project: m.Project, Move: &o})
		if err == nil {
			*result = answer
		}
		return err
	})
}

// Inspect sets Old and New, and changes nothing. It returns ErrOutdated if a host is of an earlier release, unless the move has begun.
func (m *Move) Inspect(ctx context.Context) error {
	m.Old, m.New = Copy{}, Copy{}
	if err := moveOrder(ctx, m, m.From, wire.OrderCopy, wire.MoveOrder{Runtime: m.To.Target.Runtime}, &m.Old); err != nil {
		return err
	}
	if err := moveOrder(ctx, m, m.To, wire.OrderCopy, wire.MoveOrder{}, &m.New); err != nil && !errors.Is(err, ErrProjectNotFound) {
		return err
	}
	for _, c := range []*Client{m.From, m.To} { // such a host may have relayed the order to a later one
		if runtime, ok := c.keptRuntime(); ok && runtime.revision < wire.SinceMoves && m.Old.Role != RoleFrozen {
			return fmt.Errorf("%w: %s uses protocol revision %d, which cannot migrate projects", ErrOutdated, redact.URL(c.Endpoint), runtime.revision)
		}
	}
	return nil
}

// Begin deploys the code at the new host, which then waits for the data. Only then does it freeze the project at the old host. It replaces the part
// that an earlier move has left at the new host.
func (m *Move) Begin(ctx context.Context, code []byte, settings Settings) error {
	if m.Old.Obstacle != "" {
		return wire.NotSent(wire.Refuse(wire.CodeBadOrder, "%s", m.Old.Obstacle))
	}
	id, sequence := rand.Text(), max(m.Old.Sequence, m.New.Sequence)+1
	if err := m.deletePart(ctx); err != nil {
		return err
	}
	err := m.step(ctx, m.To, func(ctx context.Context) error {
		receive := &wire.OrderMessage{Do: wire.OrderReceive, Move: &wire.MoveOrder{ID: id, Runtime: m.From.Target.Runtime, Bytes: m.Old.Bytes}}
		answer, err := m.To.deploy(ctx, m.Owner, m.Project, code, sequence, settings, receive)
		if errors.Is(err, ErrStaleSequence) { // a project that once had no data counts at all hosts
			_, err = m.To.deploy(ctx, m.Owner, m.Project, code, answer.Sequence+1, settings, receive)
		}
		return err
	})
	if err == nil {
		err = moveOrder(ctx, m, m.To, wire.OrderCopy, wire.MoveOrder{}, &m.New)
	}
	if err != nil {
		return err
	}
	if m.New.Move != id {
		return wire.NotSent(fmt.Errorf("%w: %s presented a different copy of the project than the target of this migration", ErrConfig, redact.URL(m.To.Endpoint)))
	}
	return moveOrder(ctx, m, m.From, wire.OrderFreeze, wire.MoveOrder{Copy: m.Old.Name, ID: id, Runtime: m.To.Target.Runtime, Host: redact.URL(m.To.Endpoint)}, &m.Old)
}

func (m *Move) deletePart(ctx context.Context) error {
	if m.New.Role != RoleArriving {
		return nil
	}
	err := moveOrder(ctx, m, m.To, wire.OrderDelete, wire.MoveOrder{Copy: m.New.Name}, new(Deleted))
	if err == nil {
		m.New.Role = RoleDeleted
	}
	return err
}

// Joined reports whether Old is frozen for the move that New waits for, or has come from.
func (m *Move) Joined() bool {
	return m.Old.Role == RoleFrozen && m.New.Move == m.Old.Move && (m.New.Role == RoleArriving || m.New.Role == RoleArrived)
}

// Finish brings the pages that the new host lacks. That host serves the project when it has the last one.
func (m *Move) Finish(ctx context.Context) (err error) {
	if !m.Joined() {
		return wire.NotSent(fmt.Errorf("%w: the new host is not expecting this migration", ErrConfig))
	}
	for err == nil && m.New.Role == RoleArriving {
		var page []byte
		if err = moveOrder(ctx, m, m.From, wire.OrderExport, wire.MoveOrder{Copy: m.Old.Name, Cursor: m.New.Cursor}, &page); err == nil {
			err = moveOrder(ctx, m, m.To, wire.OrderImport, wire.MoveOrder{Copy: m.New.Name, Page: page}, &m.New)
		}
	}
	return err
}

// Back lets the old host serve again. It needs only Old. It first deletes the part that has arrived, so that no late page completes it. New.Role
// is RoleDeleted if that has succeeded. Otherwise the new host may serve too, and may have newer data.
func (m *Move) Back(ctx context.Context) error {
	if m.Old.Role != RoleFrozen {
		return nil
	}
	if !m.Joined() {
		m.New = Copy{}
	}
	_ = m.deletePart(ctx) // a dead host is a reason to go back
	return moveOrder(ctx, m, m.From, wire.OrderThaw, wire.MoveOrder{Copy: m.Old.Name}, &m.Old)
}
