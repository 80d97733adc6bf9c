//go:build unix

package operate

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/adminapi"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/internal/testing/processtest"
	"github.com/claviger/claviger/kds/govern"
)

const hasNoRoute = "the admin API signs nothing for operators"

// adminAPIColumn is a script that calls 'claviger api' with what it knew before the removal.
var adminAPIColumn = undoScenario{
	name: "admin API", play: playAdminAPI,
	warnings: map[string]string{rowBuild: `REVOKED build again`, rowRetired: `DISCARDS`, rowDisabled: `DISCARDS`},
	impossible: map[string]string{
		rowSecret:        "the server keeps no request for a secret that it could send again",
		rowManagementKey: hasNoRoute, rowMember: hasNoRoute, rowDomain: hasNoRoute, rowAWS: hasNoRoute, rowLeaveOnStop: hasNoRoute,
		rowNodeBuild: hasNoRoute, rowOperator: hasNoRoute, rowShareKey: hasNoRoute,
	},
}

func playAdminAPI(s *revokedSite) {
	ann := s.serveAPI("ann")
	for _, row := range s.rows {
		before := ann.sendRequest(http.MethodGet, "", nil)
		before.Document.Limits = &govern.Limits{ReleasesPerMinute: 1000 + uint64(len(before.History))} // any edit
		edit := map[string]any{"document": before.Document, "after": before.Last}
		plan := "/statements/" + ann.sendRequest(http.MethodPost, "/plans", edit).Statement

		// The script approves its plan while the removal waits. That ends only a proposal about key versions.
		s.mustRun(row.removal(s) + " --key @ann")
		preview := ann.sendRequest(http.MethodGet, plan, nil)
		approval := ann.sendRequest(http.MethodPost, plan+"/approve", nil, "revocation_waiting")
		s.mustRun("policy approve acme/shop --key @ben --proposal " + s.policyState().Open[0].Statement)
		s.checkRows(strings.Join(preview.Warnings, "\n"), row)
		if approval.Code == "" {
			continue
		}

		// After the removal, it repeats the approval and the edit. Then it takes a fresh 'last' without reading the document.
		for path, body := range map[string]any{plan + "/approve": nil, "/plans": edit} {
			if ann.sendRequest(http.MethodPost, path, body, "stale").Code == "" {
				s.t.Errorf("POST %s has succeeded after the removal of %s, want the code stale", path, row.name)
			}
		}
		edit["after"] = ann.sendRequest(http.MethodGet, "", nil).Last
		preview = ann.sendRequest(http.MethodPost, "/plans", edit, "command_only")
		if preview.Code == "" {
			approve := "/statements/" + preview.Statement + "/approve"
			if ann.sendRequest(http.MethodPost, approve, nil, "outdated").Code == "" {
				s.t.Errorf("the server has signed the return of %s unasked", row.name)
			}
			ann.sendRequest(http.MethodPost, approve+"?bring_back=true", nil)
			s.mustRun("policy approve acme/shop --bring-back --key @ben --proposal " + preview.Statement)
		}
		s.checkRows(strings.Join(preview.Says, "\n"), row)
	}
}

// apiServer is a running 'claviger api'.
type apiServer struct {
	site    *revokedSite
	Address string
}

// apiReply has the fields of several replies.
type apiReply struct {
	Code, Detail, Statement, Last string
	Says, Warnings                []string
	History                       []any
	Document                      *govern.Document
}

func (s *revokedSite) serveAPI(key string) *apiServer {
	args := []string{
		"api", "--json", "--cluster", s.pathOf("production"), "--sim", s.pathOf("world.json"),
		"--key", s.pathOf(key), "--listen", "127.0.0.1:0", "--token-file", s.pathOf("api.token"),
	}
	printed, stdout := io.Pipe()
	var stderr processtest.Log
	go func() {
		defer stdout.Close()
		clitest.Program(adminapi.Command)(s.t.Context(), args, nil, strings.NewReader(""), stdout, &stderr)
	}()
	s.t.Cleanup(func() { _, _ = io.Copy(io.Discard, printed) }) // waits for the server's end
	server := &apiServer{site: s}
	if err := json.NewDecoder(printed).Decode(server); err != nil {
		s.t.Fatalf("claviger api has not started: %v\n%s", err, stderr.String())
	}
	return server
}

// sendRequest sends a request about acme/shop. It may fail only with one of the given codes.
func (a *apiServer) sendRequest(method, path string, body any, refusals ...string) (reply apiReply) {
	t := a.site.t
	t.Helper()
	var text bytes.Buffer
	if body != nil {
		must(t, json.NewEncoder(&text).Encode(body))
	}
	request, err := http.NewRequestWithContext(t.Context(), method, a.Address+"/v1/policies/acme/shop"+path, &text)
	must(t, err)
	request.Header.Set("Authorization", "Bearer "+a.site.readFile("api.token"))
	response, err := http.DefaultClient.Do(request)
	must(t, err)
	defer response.Body.Close()
	must(t, json.NewDecoder(response.Body).Decode(&reply))
	if reply.Code != "" && !slices.Contains(refusals, reply.Code) {
		t.Fatalf("%s %s: %s: %s; want success or one of %q", method, path, reply.Code, reply.Detail, refusals)
	}
	return reply
}
