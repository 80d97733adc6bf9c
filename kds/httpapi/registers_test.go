package httpapi

import (
	"context"
	"encoding/json"
	"log/slog"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// registrar is a fake service that has registers.
type registrar struct {
	*fake
	steps []api.RegisterStep
	from  api.Evidence
	count api.RegisterCountRequest
}

func (r *registrar) Registers(_ context.Context, ev api.Evidence, req api.RegisterRequest) (api.RegisterReply, error) {
	r.from, r.steps = ev, req.Steps
	return api.RegisterReply{Results: make([]api.RegisterResult, len(req.Steps))}, nil
}

func (r *registrar) CountRegisters(_ context.Context, req api.RegisterCountRequest) (api.RegisterCount, error) {
	r.count = req
	return api.RegisterCount{Registers: 3}, nil
}

func TestRegisters(t *testing.T) {
	t.Parallel()
	r := &registrar{fake: &fake{}}
	handler, err := New(Config{Service: r, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	s := &fixture{handler: handler}
	const body = `{"constraint":"C:00","steps":[{"kind":"read","name":"db"}]}`
	var reply api.RegisterReply
	w := s.sendRequest("POST", "/v1/registers", body, &attested)
	if err := json.Unmarshal(w.Body.Bytes(), &reply); err != nil || w.Code != 200 || len(reply.Results) != 1 {
		t.Errorf("read a register: got %d %s, want 200 with one result", w.Code, w.Body)
	}
	if len(r.steps) != 1 || r.steps[0].Name != "db" || string(r.from.Quote) != "quote" {
		t.Errorf("the service was asked for %+v with %+v, want one step for db with the channel's quote", r.steps, r.from)
	}
	wantProblem(t, s.sendRequest("POST", "/v1/registers", `{"steps":1}`, &attested), 400, api.CodeBadRequest)
	if w := s.sendRequest("POST", "/v1/registers", body, nil); w.Code == 200 {
		t.Error("a client without evidence read a register")
	}

	var count api.RegisterCount
	w = s.sendRequest("POST", "/v1/registers/count", `{"constraint":"C:00"}`, nil)
	if err := json.Unmarshal(w.Body.Bytes(), &count); err != nil || w.Code != 200 || count.Registers != 3 || r.count.Constraint != "C:00" {
		t.Errorf("count registers: got %d %s for %+v, want 200 with 3 registers for C:00", w.Code, w.Body, r.count)
	}
	wantProblem(t, s.sendRequest("POST", "/v1/registers/count", `{`, nil), 400, api.CodeBadRequest)

	none := newFixture(t, nil) // a node of a build that has no registers
	wantProblem(t, none.sendRequest("POST", "/v1/registers", body, &attested), 404, api.CodeNotFound)
}
