package client

import (
	"bytes"
	"context"
	"errors"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// countService is a service that says how many registers there are.
type countService struct {
	*service
	count api.RegisterCount
}

func (c countService) CountRegisters(context.Context, api.RegisterCountRequest) (api.RegisterCount, error) {
	return c.count, nil
}

// The client accepts a count only for the requested constraint and cluster, and not from an earlier epoch.
func TestCountRegisters(t *testing.T) {
	good := api.RegisterCount{Epoch: 5, Constraint: appImage.Constraint(), Registers: 3, Limit: 9}
	for name, c := range map[string]struct {
		change func(*api.RegisterCount)
		good   bool
	}{
		"the node's epoch":   {func(*api.RegisterCount) {}, true},
		"a later one":        {func(r *api.RegisterCount) { r.Epoch = 6 }, true},
		"an earlier one":     {func(r *api.RegisterCount) { r.Epoch = 4 }, false},
		"another cluster":    {func(r *api.RegisterCount) { r.ClusterID[0] ^= 1 }, false},
		"another constraint": {func(r *api.RegisterCount) { r.Constraint = nodeImage.Constraint() }, false},
	} {
		t.Run(name, func(t *testing.T) {
			inSite(t, func(s *site) {
				count := good
				count.ClusterID = s.id
				c.change(&count)
				s.startNode("a:1", s.withService(countService{count: count}))
				got, err := s.newClient([]string{"a:1"}).CountRegisters(s.Context(), api.RegisterCountRequest{Constraint: appImage.Constraint()})
				if c.good && (err != nil || got != count) {
					s.Errorf("CountRegisters = %+v, %v; want %+v", got, err, count)
				}
				if !c.good && (!errors.Is(err, ErrReply) || got != api.RegisterCount{}) {
					s.Errorf("CountRegisters = %+v, %v; want ErrReply and no count", got, err)
				}
			})
		})
	}
}

// Prove does not send an empty or oversized receipt. It reads the register instead, which shows whether a proof is needed.
func TestProve(t *testing.T) {
	inSite(t, func(s *site) {
		var steps []api.RegisterStep
		s.startNode("a:1").service.answerStep = func(st api.RegisterStep) api.RegisterResult {
			steps = append(steps, st)
			return answerWith(api.RegisterDone, 7)(st)
		}
		r := s.openRegister("a:1")
		for size, want := range map[int]string{0: api.RegisterRead, 1: api.RegisterProve, api.MaxRegisterReceipt: api.RegisterProve, api.MaxRegisterReceipt + 1: api.RegisterRead} {
			steps = nil
			receipt := bytes.Repeat([]byte{1}, size)
			err := r.Prove(s.Context(), receipt)
			if err != nil {
				s.Errorf("prove with %d bytes: %v", size, err)
			}
			if len(steps) != 1 || steps[0].Kind != want {
				s.Fatalf("prove with %d bytes: sent %+v, want one %s step", size, steps, want)
			}
			if want == api.RegisterProve && !bytes.Equal(steps[0].Receipt, receipt) {
				s.Errorf("prove with %d bytes: sent the receipt %x, want it unchanged", size, steps[0].Receipt)
			}
		}
	})
}
