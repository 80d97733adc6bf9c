package manage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"path"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/readiness"
)

func (s *Server) addRoutes() {
	waiting := readiness.Admin(s.whyWaiting, prometheus.NewRegistry(), slog.New(slog.DiscardHandler))
	forward := func(w http.ResponseWriter, r *http.Request) (any, error) {
		r = r.Clone(r.Context())
		r.URL.Path, r.URL.RawPath = "/"+path.Base(r.URL.Path), ""
		cmp.Or(s.daemon.Admin(), waiting).ServeHTTP(w, r)
		return nil, nil
	}
	for _, name := range []string{"metrics", "readyz", "healthz"} {
		s.Handle("GET /"+name, manageapi.Metrics, forward)
	}
	for _, name := range []string{"metrics", "readyz", "healthz", "recent", "status"} {
		s.Handle("GET "+manageapi.AdminPath+name, manageapi.Metrics, forward)
	}
	s.Handle("GET "+manageapi.StatusPath, manageapi.Backup, s.getStatus)
	s.Handle("GET "+manageapi.EvidencePath, manageapi.Backup, s.GetEvidence)
	s.Handle("GET "+manageapi.EventLogPath, manageapi.Backup, s.GetEventLog)
	s.Handle("GET "+manageapi.LogsPath+"{name...}", manageapi.Admin, s.getLog)
	s.Handle("POST "+manageapi.StagePath, manageapi.Admin, s.postStage)
	s.Handle("POST "+manageapi.LeasePath, manageapi.Admin, s.postLease)
}

// whyWaiting leaves out the reason, which may quote the configuration.
func (s *Server) whyWaiting(context.Context) error {
	return &readiness.Lack{Part: readiness.PartOperators, Err: errors.New("the daemon is waiting to start; 'claviger cluster logs' shows why")}
}

func (s *Server) getStatus(_ http.ResponseWriter, r *http.Request) (any, error) {
	status, keys := s.daemon.Status(), s.settings.keys.Load()
	status.Role, status.Claimed, status.Time = keys.roleOf(CallerKey(r.TLS)), keys.hasAdmin(), s.now()
	if status.Yours = status.Role == manageapi.Admin; !status.Yours {
		status.Problem = ""
		return status, nil
	}
	status.SetupKey, status.Access, status.Files = keys.setup, keys.access, s.settings.hashFiles()
	if started := s.settings.started.Load(); started != nil {
		status.Started = *started
	}
	return status, nil
}

func (s *Server) getLog(w http.ResponseWriter, r *http.Request) (any, error) {
	name := r.PathValue("name")
	if name == "" {
		return listLogs(s.settings.Folder)
	}
	if !manageapi.LogName.MatchString(name) {
		return nil, fmt.Errorf("%.100q is not a log file", name)
	}
	return nil, ServeFile(w, r, s.settings.Folder, logDir+"/"+name)
}

func (s *Server) postStage(w http.ResponseWriter, r *http.Request) (any, error) {
	var stage manageapi.Stage
	if err := ReadJSON(w, r, manageapi.MaxMessage, &stage); err != nil {
		return nil, err
	}
	s.lease.Lock()
	err := s.lease.checkFree(stage.Holder)
	s.lease.Unlock()
	if err != nil && stage.Holder != "" {
		return nil, err
	}
	caller := CallerKey(r.TLS)
	if err := s.settings.stage(caller, &stage, s.place); err != nil {
		return nil, err
	}
	s.log.Info("files were staged", "by", caller[:8], "files", slices.Sorted(maps.Keys(stage.Files)), "bundles", len(stage.Collateral))
	return true, nil
}

// lease coordinates honest commands. It is no access control.
type lease struct {
	sync.Mutex
	holder, key string
	ends        time.Time
}

func (l *lease) checkFree(holder string) error {
	if left := time.Until(l.ends); left > 0 && l.holder != holder {
		return fmt.Errorf("another command is changing this cluster, with the key %.8s. Wait until it finishes; its lease ends in %s", l.key, left.Round(time.Second))
	}
	return nil
}

func (s *Server) postLease(w http.ResponseWriter, r *http.Request) (any, error) {
	var asked manageapi.Lease
	if err := ReadJSON(w, r, 1<<10, &asked); err != nil {
		return nil, err
	}
	if asked.Holder == "" || len(asked.Holder) > 64 || asked.Seconds < 0 || asked.Seconds > manageapi.MaxLeaseSeconds {
		return nil, fmt.Errorf("a lease needs a holder of 1 to 64 bytes, and 0 to %d seconds", manageapi.MaxLeaseSeconds)
	}
	l := &s.lease
	l.Lock()
	defer l.Unlock()
	if err := l.checkFree(asked.Holder); err != nil {
		return nil, err
	}
	l.holder, l.key, l.ends = asked.Holder, CallerKey(r.TLS), time.Now().Add(time.Duration(asked.Seconds)*time.Second)
	return true, nil
}
