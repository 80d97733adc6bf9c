package fnd

import (
	"context"
	"errors"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/cmd/internal/manage"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/kds/api"
)

// managedHost is a function host that operators control through the management API. It implements manage.Daemon.
type managedHost struct {
	folder   manageapi.Folder
	streams  *cli.Streams
	settings *manage.Settings
	open     Opener

	running   atomic.Pointer[runningHost] // nil until a start has opened the listeners
	problem   atomic.Value                // why the last start failed, as a string
	restoring sync.Mutex                  // held during an upload
}

// runningHost is what the management API needs from a host that is listening.
type runningHost struct {
	*frontend
	admin     http.Handler
	cluster   api.ID
	usesFiles bool
}

func (h *managedHost) pathOf(name string) string { return filepath.Join(string(h.folder), name) }

// Status implements manage.Daemon.
func (h *managedHost) Status() manageapi.Status {
	if running := h.running.Load(); running != nil {
		status := manageapi.Status{Kind: manageapi.KindFunctions, State: manageapi.Serving, Cluster: running.cluster}
		if err := running.checkReady(context.Background()); err != nil {
			status.Problem = err.Error() // 'cluster apply' prints it while it waits
		}
		return status
	}
	problem, _ := h.problem.Load().(string)
	return manageapi.Status{Kind: manageapi.KindFunctions, State: manageapi.Waiting, Problem: problem}
}

// Admin implements manage.Daemon.
func (h *managedHost) Admin() http.Handler {
	if running := h.running.Load(); running != nil {
		return running.admin
	}
	return nil
}

// Claimable implements manage.Daemon.
func (h *managedHost) Claimable() bool { return !h.hasData() && !h.folder.Has(h.settings.Config) }

func (h *managedHost) hasData() bool {
	return h.running.Load() != nil || slices.ContainsFunc([]string{uploadDir, restoredDir, manageapi.DataDir}, h.folder.Has)
}

// postClaim handles a claim: it makes the caller's key the setup key, which is the first admin key. Only a host that has no
// data and no configuration can be claimed. The JSON response to a successful claim is true.
func (h *managedHost) postClaim(w http.ResponseWriter, r *http.Request) (any, error) {
	var o manageapi.Order
	if err := manage.ReadJSON(w, r, 1<<10, &o); err != nil {
		return nil, err
	}
	h.settings.Lock()
	defer h.settings.Unlock()
	key := manage.CallerKey(r.TLS)
	hasPayload := len(o.Config) > 0 || len(o.Cluster) > 0 || len(o.JoinKey) > 0
	switch {
	case key == "" || o.Start != manageapi.Waiting || hasPayload: // a mere claim asks the host to keep waiting
		return nil, errors.New("this is a function host, where a setup request can only register the caller's key as the setup key")
	case h.settings.RoleOf(key) == manageapi.Admin: // the key is an admin key already
		return true, nil
	case !h.Claimable():
		return nil, errors.New("this function host already has data or a configuration, and does not accept your key. " + manage.ReplaceKeyAdvice)
	case h.settings.Claimed() && !o.TakeOver:
		return nil, errors.New(
			"another key has claimed this empty function host. Ask the other operators, or take it back with 'claviger cluster apply --take-over'")
	default:
		return true, h.settings.Claim(key)
	}
}

func (h *managedHost) postBackup(w http.ResponseWriter, r *http.Request) (any, error) {
	running := h.running.Load()
	if running == nil || running.backups == nil {
		return nil, errors.New("this function host has not started, or cannot write to its disk; 'claviger cluster logs' shows why")
	}
	running.backups.ServeAuthorized(w, r)
	return nil, nil
}

// remoteConfigRule begins the errors of checkConfig.
const remoteConfigRule = "a configuration that comes over the network must have "

// checkConfig checks a configuration that was uploaded through the management API. It may name only files that the API
// itself manages. The result lists the files that it needs.
func (h *managedHost) checkConfig(raw []byte) (needs manage.Needs, err error) {
	c, err := config.Parse[SetupConfig](raw)
	if err != nil {
		return needs, err
	}
	if c.Data != manageapi.DataDir || c.Cluster != manageapi.ClusterFile {
		return needs, errors.New(remoteConfigRule + "data: data and cluster: cluster.json")
	}
	if !manage.AllowsCollateral(c.Collateral) {
		return needs, errors.New(remoteConfigRule + manage.CollateralRule)
	}
	needs = manage.Needs{Files: []string{c.Collateral.CAFile}, Update: c.Collateral.Update}

	if base, query, hasQuery := strings.Cut(c.Store, "?"); hasQuery {
		var kept []string
		for pair := range strings.SplitSeq(query, "&") {
			switch {
			case pair == "sslrootcert="+manageapi.StoreCAFile:
				// Drop this parameter, because Resolve would read the file, which may only arrive with the same request.
				needs.Files = append(needs.Files, manageapi.StoreCAFile)
			case mayNameFile(pair):
				return needs, errors.New(remoteConfigRule + "a store that names no file but sslrootcert=" + manageapi.StoreCAFile)
			default:
				kept = append(kept, pair)
			}
		}
		c.Store = base + "?" + strings.Join(kept, "&")
	}

	_, logErr := c.Log.Logger(&cli.Streams{})
	return needs, errors.Join(logErr, c.Resolve(string(h.folder)))
}

// mayNameFile reports whether a key=value pair of a database URL names a file. Resolve refuses a key with escapes.
func mayNameFile(pair string) bool {
	key, _, _ := strings.Cut(pair, "=")
	return slices.Contains([]string{"passfile", "sslcert", "sslkey", "sslrootcert"}, key) && pair != "sslrootcert=system"
}
