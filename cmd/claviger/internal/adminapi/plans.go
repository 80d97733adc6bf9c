package adminapi

import (
	"context"
	"encoding/json"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

type planRequest struct {
	// Exactly one of these is given.
	Create   *json.RawMessage `json:"create"`
	Document *json.RawMessage `json:"document"`
	Allow    *string          `json:"allow"`
	Revoke   *string          `json:"revoke"`
	Rotate   bool             `json:"rotate"`

	Name    string   `json:"name"`
	New     bool     `json:"new"`
	After   *api.ID  `json:"after"`
	Include []api.ID `json:"include"`
	Expires string   `json:"expires"`

	EntryOnly bool `json:"entry_only"`
}

func (r *request) planChange(ctx context.Context) (reply, error) {
	var in planRequest
	if err := r.decodeBody(&in); err != nil {
		return nil, err
	}
	if err := in.check(); err != nil {
		return nil, err
	}
	change, warnings, err := r.changeOf(&in)
	if err != nil {
		return nil, err
	}

	session := r.newSession()
	session.Expires = in.Expires
	d := &draft{expires: in.Expires}
	p, err := session.Plan(ctx, d.record(change))
	if err != nil {
		return nil, err
	}
	if in.After != nil && !p.IsDone() && p.Parsed.After != *in.After {
		return nil, problemf(admin.CodeStale, "%s has changed since you read it. Read it again, and repeat your request", r.name)
	}
	if err := checkServerMaySign(p); err != nil {
		return nil, err
	}
	if p.State == admin.Planned {
		r.srv.drafts.add(p.Statement, d)
	}
	out := statementReply{p}
	for _, text := range warnings {
		out.addWarnings(gate.Warning{Code: gate.WarnNotice, Text: text})
	}
	return out, nil
}

func (in *planRequest) check() error {
	switch {
	case !exactlyOne(in.Create != nil, in.Document != nil, in.Allow != nil, in.Revoke != nil, in.Rotate):
		return invalidf("give exactly one of create, document, allow, revoke and rotate")
	case in.Document != nil && in.After == nil:
		return invalidf("document needs after, which is the field last of the policy that you have read. Otherwise an outdated copy could undo a revocation")
	case in.Create != nil && (in.After != nil || in.Expires != ""):
		return invalidf("create takes neither after nor expires")
	case in.New && in.Create == nil:
		return invalidf("new goes only with create")
	case in.Name != "" && in.Allow == nil:
		return invalidf("name goes only with allow")
	case len(in.Include) > 0 && in.Revoke == nil:
		return invalidf("include goes only with revoke")
	case in.EntryOnly && in.Revoke == nil:
		return invalidf("entry_only goes only with revoke")
	}
	return nil
}

func (r *request) changeOf(in *planRequest) (change admin.Change, warnings []string, err error) {
	switch {
	case in.Create != nil:
		d, err := r.parseDocument(*in.Create)
		if in.New {
			return admin.Create(d, admin.NeverExisted), nil, err
		}
		return admin.Create(d, admin.Undeclared), nil, err
	case in.Document != nil:
		d, err := r.parseDocument(*in.Document)
		return admin.Replace(r.nameOrID(), d, *in.After), nil, err
	case in.Allow != nil:
		build, warnings, err := admin.ParseBuild("allow", *in.Allow)
		if err != nil {
			return nil, nil, err
		}
		build.Name, err = admin.ParseName("name", in.Name)
		return admin.Allow(r.nameOrID(), build), warnings, err
	case in.Revoke != nil:
		var include []string
		for _, hash := range in.Include {
			include = append(include, hash.String())
		}
		target, err := admin.ParseTarget(*in.Revoke)
		target.EntryOnly = in.EntryOnly
		return admin.Revoke(r.nameOrID(), target, include...), nil, err
	}
	return admin.Rotate(r.nameOrID(), admin.Rotation{}), nil, nil
}

func (r *request) parseDocument(raw []byte) (*govern.Document, error) {
	// The parser of documents reads YAML, which lacks some of JSON's escapes, such as the surrogate pairs that Python writes.
	var fields map[string]any
	if json.Unmarshal(raw, &fields) != nil {
		return nil, invalidf("a document must be a JSON object")
	}
	// The parser refuses empty lists. Generated clients send one for a list that is not set, and this one lifts no restriction.
	if writers, isList := fields["writers"].([]any); isList && len(writers) == 0 {
		delete(fields, "writers")
	}
	plain, err := json.Marshal(fields)
	if err != nil {
		return nil, err
	}
	d, err := admin.ParseDocument(plain)
	if err != nil {
		return nil, err
	}
	if d.Policy != r.name {
		return nil, invalidf("the document is for %s, but the path names %s", d.Policy, r.name)
	}
	return d, nil
}
