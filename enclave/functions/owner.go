package functions

import (
	"context"
	"crypto"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/mail"
)

// Projects returns what the runtime has of an owner. Of its Target a Client needs the runtime and its key.
func (c *Client) Projects(ctx context.Context, owner crypto.Signer) (Projects, error) {
	return order[Projects](ctx, c, owner, orderMessage{Do: orderList})
}

// Delete deletes a project with all its data. There is no way back.
func (c *Client) Delete(ctx context.Context, owner crypto.Signer, project string) (Deleted, error) {
	return order[Deleted](ctx, c, owner, orderMessage{Do: orderDelete, Project: project})
}

// OwnerLog returns the entries of a project's log behind a number, in their order: calls by schedules, and those of callers
// who agree. The runtime keeps the last thousand, and up to 1 MiB.
func (c *Client) OwnerLog(ctx context.Context, owner crypto.Signer, project string, after uint64) ([]LogEntry, error) {
	return order[[]LogEntry](ctx, c, owner, orderMessage{Do: orderLogs, Project: project, After: after})
}

// Adopt gives a project the key that its functions had on another runtime: what they have encrypted with it comes with the
// project's data. The project must be deployed and have no data yet.
func (c *Client) Adopt(ctx context.Context, owner crypto.Signer, project string, key []byte) error {
	_, err := order[struct{}](ctx, c, owner, orderMessage{Do: orderAdopt, Project: project, Key: key})
	return err
}

// order gives one order, again if the runtime has another session.
func order[T any](ctx context.Context, c *Client, owner crypto.Signer, m orderMessage) (result T, err error) {
	for again := false; ; again = true {
		runtime, err := c.currentRuntime(ctx, again)
		if err != nil {
			return result, err
		}
		if runtime.revision < m.needs() {
			return result, fmt.Errorf("%w: it speaks revision %d, and does not take this order", ErrOutdated, runtime.revision)
		}
		raw, err := c.orderOnce(ctx, owner, runtime.session, m)
		if errors.Is(err, ErrStaleSession) && !again {
			continue
		}
		if err != nil {
			return result, err
		}
		if err := json.Unmarshal(raw, &result); err != nil {
			return result, fmt.Errorf("%w: %w", ErrReply, err)
		}
		return result, nil
	}
}

// needs returns the revision from which on runtimes know the order.
func (m *orderMessage) needs() uint64 {
	switch m.Do {
	case orderAdopt:
		return 5
	case orderHistory, orderInherit:
		return sinceStates
	}
	return 4
}

func (c *Client) orderOnce(ctx context.Context, owner crypto.Signer, session Session, m orderMessage) ([]byte, error) {
	m, err := signOrder(owner, c.Target.Runtime, session, m)
	if err != nil {
		return nil, err
	}
	body, err := codec.Marshal(m)
	if err != nil {
		return nil, err
	}
	var answer *replyMessage
	err = c.withKey(ctx, func(key []byte) error {
		to, err := mail.ParseRecipient(key)
		if err != nil {
			return fmt.Errorf("functions: the runtime's key: %w", err)
		}
		sealed, opener, err := mail.SealRequest(to, orderInfo(c.Target.Runtime), nil, body)
		if err != nil {
			return err
		}
		reply, err := c.post(ctx, "/v1/orders", deployDocument{sealed})
		if err == nil {
			answer, err = openReply(opener, reply)
		}
		if err != nil {
			return unknown{err}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return answer.Value, answer.err()
}
