package workloadkeys

import (
	"context"

	"github.com/claviger/claviger/kds/api"
)

// questionHolder is a name that has no hold. Unlike api.PollHolder, nodes give it no special meaning.
const questionHolder = "claviger/session"

// Ask is like Poll, for a caller that waits. A node does not delay the reply, which has no change tags.
func (k *Keys) Ask(ctx context.Context) (reply api.HoldReply, err error) {
	_, err = k.updateLive(func() (api.LiveVersions, error) {
		reply, err = k.readOrSwapHold(ctx, Holder{Kind: Program, Name: questionHolder}, nil, nil)
		return reply.Live, err
	})
	return reply, err
}
