package adminapi

import (
	"errors"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
)

func (s *testCluster) wantLogLines(part string, want int) {
	s.t.Helper()
	if got := strings.Count(s.log.String(), part); got != want {
		s.t.Errorf("the log has %q %d times, want %d:\n%s", part, got, want, &s.log)
	}
}

func TestSecretIsChangedOnlyAtTheExpectedVersion(t *testing.T) {
	withCluster(t, 1, func(s *testCluster) {
		putAt := func(version int) response {
			body := object{"name": "db", "value": "hunter2", "expected_version": version}
			return s.writer.post(shopPath+"/secrets", toJSON(body))
		}
		const deletion = shopPath + "/secrets/delete"
		s.writer.post(deletion, `{"name": "db"}`).wantProblem("404 not_found")
		putAt(-1).wantProblem("400 invalid")
		putAt(1).wantProblem("409 stale")
		putAt(0).wantField("version", 1)

		journal := readOrEmpty("writer.journal")
		putAt(0).wantProblem("409 stale").wantFieldContains("detail", "is at version 1")
		s.writer.post(deletion, `{"name": "db", "expected_version": 2}`).wantProblem("409 stale")
		s.writer.post(deletion, `{"name": "db", "value": "x"}`).wantProblem("400 invalid")
		s.writer.post(deletion, `{}`).wantProblem("400 invalid")
		s.alice.post(deletion, `{"name": "db"}`).wantProblem("403 not_authorized")
		readOnly := s.startServer(serveFlags{keys: []string{"writer"}, readOnly: true})
		readOnly.post(deletion, `{"name": "db"}`).wantProblem("403 read_only")
		if readOrEmpty("writer.journal") != journal {
			s.t.Error("a refused request has added to the journal")
		}

		s.writer.post(deletion, `{"name": "db", "expected_version": 1}`).wantField("version", 2)
		s.writer.post(deletion, `{"name": "db"}`).wantField("version", 2)
		if _, err := s.readSecret("new", "db"); !errors.Is(err, &api.Problem{Code: api.CodeNoSecret}) {
			s.t.Errorf("read the deleted secret: %v, want no_secret", err)
		}
		putAt(0).wantProblem("409 stale") // a job that creates the secret does not undo its deletion
		putAt(2).wantField("version", 3)
		s.wantLogLines("outcome=ok secret=db version=3", 1)
		s.wantLogLines("hunter2", 0)
	})
}

func TestRefusedCallsAreLoggedWithoutTheirContent(t *testing.T) {
	withCluster(t, 1, func(s *testCluster) {
		for code, header := range map[string]string{
			codeWrongToken: "Authorization", codeWrongHost: "Host", codeBrowser: "Origin",
		} {
			for range 3 {
				s.alice.sendRequest(http.MethodGet, "/v1/status", "", header, "hunter2")
			}
			s.wantLogLines("outcome="+code, 1)
			time.Sleep(time.Second) // of fake time
			s.alice.sendRequest(http.MethodGet, "/v1/status", "", header, "hunter2")
			s.wantLogLines("outcome="+code+" total=4", 1)
		}
		s.alice.get("/hunter2")
		s.wantLogLines("outcome="+codeNoRoute, 1)
		s.wantLogLines("hunter2", 0)
	})
}

func TestEmptyWritersMeanNone(t *testing.T) {
	withCluster(t, 1, func(s *testCluster) {
		document := objectAt(parseJSON(toJSON(documentAllowing("old"))))
		document["policy"] = "acme/web"
		plan := func() response {
			return s.alice.post("/v1/policies/acme/web/plans", toJSON(object{"create": document}))
		}
		document["writers"] = []string{}
		plan().wantField("state", "planned").wantField("document.writers", nil)
		document["keys"] = []string{}
		plan().wantProblem("400 invalid")
	})
}

// A year of 100 writes a day gives a journal of 42 MB. Allocations stand in for time, which a test cannot measure.
func TestLongJournalDoesNotSlowAWrite(t *testing.T) {
	testtier.Long(t)
	withCluster(t, 1, func(s *testCluster) {
		write := func() {
			s.writer.post(shopPath+"/secrets", `{"name": "db", "value": "hunter2"}`).wantField("name", "db")
		}
		short := testing.AllocsPerRun(3, write)
		lines := slices.Collect(strings.Lines(readOrEmpty("writer.journal")))
		last := lines[len(lines)-1]
		year := strings.Join(lines, "") + strings.Repeat(last, 42e6/len(last))
		panicOnError(os.WriteFile("writer.journal", []byte(year), 0o600))
		if long := testing.AllocsPerRun(3, write); long > 2*short {
			s.t.Errorf("a write takes %.0f allocations with a year's journal, and %.0f with a new one", long, short)
		}
	})
}
