package console

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions"
)

const projectA, projectB = "aa00000000000000000000000000000000000000000000000000000000000000", "bb00000000000000000000000000000000000000000000000000000000000000"

// roads leads requests to handlers by host name, so that no network is there.
type roads map[string]http.HandlerFunc

// RoundTrip implements http.RoundTripper.
func (r roads) RoundTrip(req *http.Request) (*http.Response, error) {
	serve := r[req.URL.Host]
	if serve == nil {
		return nil, fmt.Errorf("nothing listens at %s", req.URL.Host)
	}
	w := httptest.NewRecorder()
	done := make(chan struct{})
	go func() { defer close(done); serve(w, req) }()
	select {
	case <-done:
		return w.Result(), nil
	case <-req.Context().Done():
		<-done
		return nil, req.Context().Err()
	}
}

func says(s *functions.Status) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/status" {
			http.NotFound(w, r)
			return
		}
		s.Now = time.Now()
		_ = json.NewEncoder(w).Encode(s)
	}
}

// One host that hangs, lies or floods does not keep the others from the page.
func TestHostsThatDoNotAnswerWell(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		list, elsewhere := []string{}, false
		answers := roads{
			"good:1": says(&functions.Status{Ready: true, Release: "0.6.0", Calls: functions.CallStatus{Outcomes: map[string]int{"answered": 7}}}),
			"hangs:1": func(_ http.ResponseWriter, r *http.Request) {
				<-r.Context().Done()
			},
			"floods:1": func(w http.ResponseWriter, _ *http.Request) {
				_, _ = io.Copy(w, io.LimitReader(strings.NewReader(strings.Repeat(" ", 2*maxResponse)), 2*maxResponse))
			},
			"redirects:1": func(w http.ResponseWriter, r *http.Request) {
				http.Redirect(w, r, "http://secret:1/", http.StatusFound)
			},
			"secret:1":  func(http.ResponseWriter, *http.Request) { elsewhere = true },
			"babbles:1": func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "<html>") },
			"older:1": func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path != "/readyz" {
					http.NotFound(w, r)
					return
				}
				http.Error(w, "not ready: database: it is away", http.StatusServiceUnavailable)
			},
			"other:1": http.NotFound,
			"lies:1": says(&functions.Status{
				Reason: "\u202eevil" + strings.Repeat("x", 10_000), Projects: make([]functions.ProjectStatus, 500),
				Calls: functions.CallStatus{Outcomes: map[string]int{"\x1b[2J": 1}, Longest: make([]functions.RunningCall, 500)}, Hosts: make([]functions.PeerStatus, 500),
			}),
		}
		for _, name := range []string{"good", "hangs", "floods", "redirects", "babbles", "older", "other", "lies", "nobody"} {
			list = append(list, "http://"+name+":1")
		}
		h, err := newAdminClient("--functions", list)
		if err != nil {
			t.Fatal(err)
		}
		h.client.Transport = answers
		start := time.Now()
		got := h.readStatuses(t.Context(), nil)
		if took := time.Since(start); took != hostTimeout {
			t.Errorf("it took %v", took)
		}
		for i, want := range []string{"", "no answer in 5s", "more than 262144 bytes", "HTTP status 302", "not that of a function host", "", "not that of a function host", "", "nothing listens"} {
			if v := got[i]; v.At != list[i] || (v.Problem == "") != (want == "") || !strings.Contains(v.Problem, want) || (v.Status == nil) != (want != "") {
				t.Errorf("%s: %+v", list[i], v)
			}
		}
		if elsewhere {
			t.Error("a host has led the command to another address")
		}
		if s := got[0].Status; !s.Ready || s.Calls.Outcomes["answered"] != 7 || got[0].ahead != 0 {
			t.Errorf("the good host: %+v", got[0])
		}
		if v := got[5]; !v.Older || v.Status.Ready || v.Status.Missing != "database" {
			t.Errorf("the older host: %+v, %+v", v, v.Status)
		}
		s := got[7].Status
		if most := max(cap(s.Projects), cap(s.Calls.Longest), cap(s.Hosts)); most > 2*functions.MostStatus {
			t.Errorf("the page keeps a list of %d in memory", most)
		}
		if len(s.Projects) != functions.MostStatus || len(s.Calls.Longest) != functions.MostStatus || len(s.Hosts) != functions.MostStatus ||
			!strings.HasPrefix(s.Reason, `\u202eevil`) || len(s.Reason) > maxReasonText+20 || s.Calls.Outcomes[`\u001b[2J`] != 1 {
			t.Errorf("the host that lies: %+v", s)
		}
	})
}

func TestMalformedAdminAddressesAreRefused(t *testing.T) {
	t.Parallel()
	for _, a := range []string{"", "10.0.0.7:7402", "ftp://a", "http://", "http://user@a", "http://a/status", "http://a?b", "http://a#b", "http://a:b"} {
		if _, err := newAdminClient("--functions", []string{a}); err == nil {
			t.Errorf("%q was taken", a)
		}
	}
	if _, err := newAdminClient("--functions", make([]string, maxHosts+1)); err == nil {
		t.Error("too many were taken")
	}
	if h, err := newAdminClient("--functions", []string{"http://a:7402/"}); err != nil || h.addresses[0] != "http://a:7402" {
		t.Errorf("%v, %v", h, err)
	}
}

// What several hosts say of a project is one line.
func TestProjectsOfSeveralHosts(t *testing.T) {
	t.Parallel()
	at := func(minute int) time.Time { return time.Date(2026, 1, 1, 3, minute, 0, 0, time.UTC) }
	host := func(name string, p ...functions.ProjectStatus) hostView {
		return hostView{At: "http://" + name, Status: &functions.Status{Projects: p, Calls: functions.CallStatus{Outcomes: map[string]int{"answered": 9, "storage_failed": 2, "new_code": 1}}}}
	}
	all := []hostView{
		host("one", functions.ProjectStatus{ID: projectA, Calls: 3, Bytes: 10, Sequence: 1, Last: at(1), Due: at(30)}, functions.ProjectStatus{ID: projectB, Calls: 100, Refused: 9, Refusal: functions.CodeHashMismatch, RefusedAt: at(1)}),
		host("two", functions.ProjectStatus{ID: projectA, Calls: 4, Refused: 1, Bytes: 12, Sequence: 2, Last: at(2), Due: at(20), Refusal: functions.CodeStorage, RefusedAt: at(2)}),
		{At: "http://three", Problem: "away"},
	}
	got := projectsOf(all, map[string]string{projectA: "passwords"})
	if len(got) != 2 || got[0].ID != projectA || got[0].Name != "passwords" || len(got[0].Hosts) != 2 { // callers who want other code are no trouble of the project
		t.Fatalf("%+v", got)
	}
	if p := got[0]; p.Calls != 7 || p.Refused != 1 || p.Bytes != 12 || p.Sequence != 2 || !p.Last.Equal(at(2)) || !p.Due.Equal(at(20)) || p.Refusal != functions.CodeStorage {
		t.Errorf("%+v", p)
	}
	refusals := refusalsOf(all)
	if len(refusals) != 2 || refusals[0].Code != "storage_failed" || refusals[0].Calls != 4 || refusals[0].Means == "" || refusals[1].Means != "" {
		t.Errorf("%+v", refusals)
	}
}

func TestProjectNames(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	write := func(name, text string) string {
		name = filepath.Join(dir, name)
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return name
	}
	names, err := projectNames([]string{write("a", `{"project": "Passwords", "project_id": "`+projectA+`", "later": 1}`)})
	if err != nil || names[projectA] != "Passwords" {
		t.Fatalf("%v, %v", names, err)
	}
	for _, file := range []string{filepath.Join(dir, "missing"), write("b", `{`), write("c", `{"project": "p", "project_id": "x"}`), write("d", `{"project_id": "`+projectA+`"}`), write("e", strings.Repeat(" ", maxDeployment+1))} {
		if _, err := projectNames([]string{file}); err == nil {
			t.Errorf("%s was taken", file)
		}
	}
	for filter, want := range map[string]string{"": "true", " pass ": "true " + projectA, "BB": "true bb", "a": "true a " + projectA, "nothing": "false", strings.Repeat("a", 65): "false"} {
		prefixes, some := matchingPrefixes(filter, names)
		if got := strings.TrimSpace(fmt.Sprint(some, " ", strings.Join(prefixes, " "))); got != want {
			t.Errorf("%q: %s", filter, got)
		}
	}
}

// Go reads some times that it refuses to write. One of them would take the answers of all hosts from the page.
func TestHostWithAnImpossibleTime(t *testing.T) {
	t.Parallel()
	h, err := newAdminClient("--functions", []string{"http://odd:1"})
	if err != nil {
		t.Fatal(err)
	}
	h.client.Transport = roads{"odd:1": func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"ready": true, "started": "2026-01-01T00:00:00+24:00"}`)
	}}
	got := h.readStatuses(t.Context(), nil)
	if _, err := json.Marshal(got); err != nil || got[0].Problem == "" {
		t.Errorf("%+v, %v", got, err)
	}
}
