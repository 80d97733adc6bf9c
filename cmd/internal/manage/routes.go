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

// maxLeaseRequest is the size limit of a lease request, in bytes.
const maxLeaseRequest = 1 << 10

func (s *Server) addRoutes() {
	// Monitoring requests are forwarded to the daemon's admin handler. Until the daemon runs, they go to the handler waiting.
	waiting := readiness.Admin(s.whyWaiting, prometheus.NewRegistry(), slog.New(slog.DiscardHandler))
	forward := func(w http.ResponseWriter, r *http.Request) (any, error) {
		r = r.Clone(r.Context())
		r.URL.Path = "/" + path.Base(r.URL.Path)
		r.URL.RawPath = ""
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

// whyWaiting returns the readiness failure of a daemon that has not started. It omits the actual reason, which may
// quote the configuration.
func (s *Server) whyWaiting(context.Context) error {
	return &readiness.Lack{Part: readiness.PartOperators, Err: errors.New("the daemon is waiting to start; 'claviger cluster logs' shows why")}
}

func (s *Server) getStatus(_ http.ResponseWriter, r *http.Request) (any, error) {
	status := s.daemon.Status()
	keys := s.settings.keys.Load()
	status.Role = keys.roleOf(CallerKey(r.TLS))
	status.Claimed = keys.hasAdmin()
	status.Time = s.now()
	status.Yours = status.Role == manageapi.Admin
	if !status.Yours {
		status.Problem = ""
		return status, nil
	}
	status.SetupKey = keys.setup
	status.Access = keys.access
	status.Files = s.settings.hashFiles()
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

// postStage validates and writes the files that an admin sends. See manageapi.Stage.
func (s *Server) postStage(w http.ResponseWriter, r *http.Request) (any, error) {
	var stage manageapi.Stage
	if err := ReadJSON(w, r, manageapi.MaxMessage, &stage); err != nil {
		return nil, err
	}
	s.lease.Lock()
	leaseErr := s.checkLeaseFree(stage.Holder)
	s.lease.Unlock()
	if leaseErr != nil && stage.Holder != "" { // a request that names no holder bypasses the lease
		return nil, leaseErr
	}
	caller := CallerKey(r.TLS)
	if err := s.settings.stageFiles(caller, &stage, s.place); err != nil {
		return nil, err
	}
	// The first digits of the key identify the admin.
	s.log.Info("files were staged", "by", caller[:8], "files", slices.Sorted(maps.Keys(stage.Files)), "bundles", len(stage.Collateral))
	return true, nil
}

// lease keeps two cooperating commands from changing a cluster at the same time. It is not access control.
type lease struct {
	sync.Mutex
	holder, key string
	expires     time.Time
}

// checkLeaseFree returns an error while another holder has the lease. A lease ends when its key is revoked. The caller holds
// the lease's mutex.
func (s *Server) checkLeaseFree(holder string) error {
	l := &s.lease
	remaining := time.Until(l.expires)
	inForce := remaining > 0 && s.settings.RoleOf(l.key) == manageapi.Admin
	if inForce && l.holder != holder {
		return fmt.Errorf("another command is changing this cluster, with the key %.8s. Wait until it finishes; its lease ends in %s",
			l.key, remaining.Round(time.Second))
	}
	return nil
}

func (s *Server) postLease(w http.ResponseWriter, r *http.Request) (any, error) {
	var asked manageapi.Lease
	if err := ReadJSON(w, r, maxLeaseRequest, &asked); err != nil {
		return nil, err
	}
	validHolder := asked.Holder != "" && len(asked.Holder) <= 64
	validDuration := asked.Seconds >= 0 && asked.Seconds <= manageapi.MaxLeaseSeconds
	if !validHolder || !validDuration {
		return nil, fmt.Errorf("a lease needs a holder of 1 to 64 bytes, and 0 to %d seconds", manageapi.MaxLeaseSeconds)
	}
	l := &s.lease
	l.Lock()
	defer l.Unlock()
	if err := s.checkLeaseFree(asked.Holder); err != nil {
		return nil, err
	}
	l.holder = asked.Holder
	l.key = CallerKey(r.TLS)
	l.expires = time.Now().Add(time.Duration(asked.Seconds) * time.Second)
	return true, nil
}
