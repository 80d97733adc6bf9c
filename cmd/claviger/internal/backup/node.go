package backup

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"mime/multipart"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/registers"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/redact"
	"github.com/claviger/claviger/kds/api"
)

// nodeFlags holds the flags for reaching a function host through its management API.
//
// The commands need not attest the host: a backup is encrypted, and the enclave's signatures on it and on the request's
// nonce are verified with the cluster.
type nodeFlags struct {
	address, keyFile, sim string
}

const nodeTimeout = time.Minute // for requests to the cluster

func (f *nodeFlags) registerFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.address, "node", "", "`host[:port]` of a function host's management API; DIR is then your cluster folder")
	cmd.Flags().StringVar(&f.keyFile, "management-key", "", "with --node: `file` with your management key (default DIR/setup.key)")
	cmd.Flags().StringVar(&f.sim, "sim", "", "with --node: "+connect.WorldHelp)
}

// managedHost is a client for the management API of a function host, and for the cluster that the host belongs to.
type managedHost struct {
	address   string
	transport *http.Transport
	cluster   connect.Flags
}

// hostReply is what shows that a host has made its backup for this command.
type hostReply struct {
	nonce []byte
	proof string // empty if the host has sent none
}

// openHost returns a client for the host that --node names, or nil if that flag is not set. folder is the cluster
// folder. localOnly is the name of a flag that cannot be combined with --node.
func (f *nodeFlags) openHost(cmd *cobra.Command, s *cli.Streams, folder, localOnly string) (*managedHost, error) {
	if f.address == "" {
		return nil, cli.Unused(cmd, "without --node", "management-key", "sim")
	}
	if err := cli.Unused(cmd, "with --node", localOnly); err != nil {
		return nil, err
	}
	folder, err := connect.Folder(folder)
	if err != nil {
		return nil, err
	}

	h := &managedHost{
		address: f.address,
		cluster: connect.Flags{Streams: s, Cluster: filepath.Join(folder, manageapi.ClusterFile), Sim: f.sim, Timeout: nodeTimeout},
	}
	if _, _, err := net.SplitHostPort(h.address); err != nil { // the address has no port
		h.address = net.JoinHostPort(strings.Trim(h.address, "[]"), strconv.Itoa(manageapi.ManagementPort))
	}
	if u, err := url.Parse("https://" + h.address); err != nil || u.Host != h.address || u.Hostname() == "" {
		return nil, cli.Usagef("--node %q: use HOST or HOST:PORT", redact.URL(f.address))
	}
	if _, err := h.cluster.Open(); err != nil {
		return nil, err
	}
	key, err := files.ReadOperator(s, cmp.Or(f.keyFile, filepath.Join(folder, "setup.key")))
	if err != nil {
		return nil, err
	}
	h.transport, err = connect.ManagementTransport(key)
	return h, err
}

// post sends a request to the management API. Any status other than 200 is an error. The caller must close the
// response's body.
func (h *managedHost) post(ctx context.Context, path, contentType string, body io.Reader) (*http.Response, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+h.address+path, body)
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", contentType)
	request.Header.Set("Expect", "100-continue") // so that a refusal arrives before a large body is sent
	response, err := h.transport.RoundTrip(request)
	if err != nil {
		return nil, fmt.Errorf("%s: %w\nCheck that the function host runs, that its firewall allows this port, and that it knows your management key",
			h.address, err)
	}
	if response.StatusCode == http.StatusOK {
		return response, nil
	}
	defer response.Body.Close()
	// The default text remains if the body is not one of our error responses.
	problem := httpserver.Problem{Detail: "this is not the management API of a function host"}
	_ = json.NewDecoder(io.LimitReader(response.Body, 16<<10)).Decode(&problem)
	return nil, fmt.Errorf("%s refuses (%d): %+.1000q", h.address, response.StatusCode, problem.Detail)
}

func (h *managedHost) fetchBackup(ctx context.Context, to io.Writer) (hostReply, error) {
	nonce := []byte(rand.Text())
	request, _ := json.Marshal(backup.Request{Nonce: nonce}) // encoding this type cannot fail
	response, err := h.post(ctx, manageapi.BackupPath, "application/json", bytes.NewReader(request))
	if err != nil {
		return hostReply{}, err
	}
	defer response.Body.Close()
	if err := backup.Receive(response, to); err != nil {
		return hostReply{}, err
	}
	return hostReply{nonce: nonce, proof: backup.ProofOf(response)}, nil
}

// verifyNewBackup is like verifyBackup, and also checks that the host has made the backup for this command.
func (h *managedHost) verifyNewBackup(ctx context.Context, b *backup.Backup, reply hostReply, v *report) error {
	if err := h.verifyBackup(ctx, b, v); err != nil {
		return err
	}
	return h.cluster.WithCompliantMember(ctx, func(ctx context.Context, c *connect.View) error {
		key, err := c.Client.PublicKey(ctx, b.KeyRequest())
		if err != nil {
			return connect.Unreached(err)
		}
		versions, err := c.Client.Versions(ctx, api.VersionsRequest{Constraint: b.Constraint})
		if err != nil {
			return connect.Unreached(err)
		}
		return reply.checkProof(b.Manifest, key.PublicKey, versions.Live.Counter, v)
	})
}

// checkProof refuses a wrong proof. A missing one is only recorded in v, so that a host can be backed up before its update.
// So is one from before the newest key version: a revoked build could have made it, but a rotation may also have met a true backup.
func (r hostReply) checkProof(m *backup.Manifest, key ed25519.PublicKey, newestKey uint64, v *report) error {
	if r.proof == "" {
		v.Doubt = "it can be restored, but it may be an earlier backup, because the reply has no proof that it is new. " +
			"Function hosts up to 0.14.0 send none: check the backup's time, update the host, and back it up again"
		return nil
	}
	if signer := m.KeyRequest().Version.Counter; signer < newestKey {
		v.Doubt = fmt.Sprintf("it is signed with key version %d, although the newest is %d. Unless the keys were rotated during this command, "+
			"a revoked build may have made it: do not restore it, and make another backup", signer, newestKey)
	}
	return m.VerifyProof(key, r.nonce, r.proof)
}

// verifyBackup checks that a function host of the cluster has signed the backup, and records in v which stores have
// changed since.
func (h *managedHost) verifyBackup(ctx context.Context, b *backup.Backup, v *report) error {
	if b.App != "" {
		return fmt.Errorf("the backup is of %s, and --node is for function hosts", b.What())
	}
	if err := b.Load(); err != nil {
		return err
	}
	return h.cluster.WithCompliantMember(ctx, func(ctx context.Context, c *connect.View) (err error) {
		v.Changed, err = registers.Compare(ctx, c, b.Manifest)
		v.Signed = new(err == nil) // Compare also verifies the signature
		return err
	})
}

// restoreBackup verifies a backup, unpacks it into a temporary directory, and uploads its files to the host. It records
// the next steps in v.
func (h *managedHost) restoreBackup(ctx context.Context, b *backup.Backup, v *report) error {
	if b.Database != nil {
		return cli.Usagef("this backup must be restored into a database, without --node: %s", restoreCommandLine(v.File, b.Manifest))
	}
	dir, err := os.MkdirTemp("", "claviger-restore-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if err := b.Check(ctx); err != nil {
		return err
	}
	if err := h.verifyBackup(ctx, b, v); err != nil {
		return err
	}
	if err := unpackInto(ctx, b, dir); err != nil {
		return err
	}

	state, err := h.uploadFiles(ctx, dir)
	if err != nil {
		return err
	}
	v.Node = h.address
	v.Next = []string{"Add the host to the functions section of cluster.yaml, and run 'claviger cluster apply'. It then starts with this data."}
	if state == manageapi.Serving {
		v.Next = []string{"Reboot the host before anybody deploys to it. It then starts with this data."}
	}
	if len(v.Changed) > 0 {
		v.Next = append(v.Next, "It waits until "+whoApproves(b.Manifest)+" accept the loss of later changes:", "  "+b.AcceptCommand(v.File))
	}
	return nil
}

// uploadFiles uploads the files in dir, and returns the state that the host reports. It first claims the host for the
// management key, in case the host is new.
func (h *managedHost) uploadFiles(ctx context.Context, dir string) (state manageapi.State, err error) {
	claim, _ := json.Marshal(manageapi.Order{Start: manageapi.Waiting}) // encoding this type cannot fail
	response, err := h.post(ctx, manageapi.OrderPath, "application/json", bytes.NewReader(claim))
	if err != nil {
		return "", err
	}
	response.Body.Close()

	body, pipe := io.Pipe()
	defer body.Close()
	parts := multipart.NewWriter(pipe)
	go func() { pipe.CloseWithError(writeParts(parts, dir)) }()
	response, err = h.post(ctx, manageapi.RestorePath, parts.FormDataContentType(), body)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	err = json.NewDecoder(io.LimitReader(response.Body, 1<<10)).Decode(&state)
	return state, err
}

// writeParts writes each file in dir, except lock files, as one part. It writes the list of stores last, because that
// file marks the upload as complete.
func writeParts(parts *multipart.Writer, dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if e.Name() == backup.ListName || filepath.Ext(e.Name()) == ".lock" {
			continue
		}
		if err := writePart(parts, dir, e.Name()); err != nil {
			return err
		}
	}
	if err := writePart(parts, dir, backup.ListName); err != nil {
		return err
	}
	return parts.Close()
}

func writePart(parts *multipart.Writer, dir, name string) error {
	file, err := os.Open(filepath.Join(dir, name))
	if err != nil {
		return err
	}
	defer file.Close()
	part, err := parts.CreateFormField(name)
	if err != nil {
		return err
	}
	_, err = io.Copy(part, file)
	return err
}
