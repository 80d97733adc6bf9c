//go:build linux

package launcher

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/cmd/internal/container"
)

const (
	defaultPath    = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
	defaultShmSize = 64 << 20
	initProgram    = "/usr/bin/catatonit"
	initTarget     = "/dev/init"
)

// These types follow config.md of the OCI runtime specification.
type (
	ociProcess struct {
		Args            []string            `json:"args"`
		Env             []string            `json:"env"`
		Cwd             string              `json:"cwd"`
		User            ociUser             `json:"user"`
		Capabilities    map[string][]string `json:"capabilities"`
		Rlimits         []object            `json:"rlimits,omitempty"`
		NoNewPrivileges bool                `json:"noNewPrivileges"`
	}
	ociUser struct {
		UID            uint32   `json:"uid"`
		GID            uint32   `json:"gid"`
		AdditionalGIDs []uint32 `json:"additionalGids"`
	}
	ociMount struct {
		Type        string   `json:"type"`
		Source      string   `json:"source"`
		Destination string   `json:"destination"`
		Options     []string `json:"options"`
	}
)

func newMount(kind, target string, options ...string) ociMount {
	defaults := []string{"nosuid"}
	if !slices.Contains(options, "exec") { // crun does not let a later option undo noexec
		defaults = append(defaults, "noexec")
	}
	return ociMount{Type: kind, Source: kind, Destination: target, Options: append(defaults, options...)}
}

// bindMount needs every restriction in its options, because crun drops those of the source.
func bindMount(source, target string, options ...string) ociMount {
	return ociMount{Type: "bind", Source: source, Destination: target, Options: append([]string{"bind", "nosuid", "nodev"}, options...)}
}

func accessOption(readOnly bool) string {
	if readOnly {
		return "ro"
	}
	return "rw"
}

// prepareBundle creates the container's root, volumes and files, and its configuration for crun.
func (l *launch) prepareBundle() error {
	if err := l.mountRoot(); err != nil {
		return err
	}
	if err := l.createDockerFiles(); err != nil {
		return err
	}
	process, err := l.describeProcess()
	if err != nil {
		return err
	}
	l.user = process.User
	if err := l.writeHealthCheck(process); err != nil {
		return err
	}
	for _, v := range l.service.Volumes {
		if err := l.prepareVolume(v.Name); err != nil {
			return fmt.Errorf("volume %s: %w", v.Name, err)
		}
	}
	files, err := l.createFiles()
	if err != nil {
		return err
	}
	return writeJSON(l.inBundle("config.json"), object{
		"ociVersion": "1.0.2",
		"hostname":   l.hostname(),
		"root":       object{"path": l.inBundle("rootfs"), "readonly": l.service.ReadOnly},
		"process":    process,
		"mounts":     l.describeMounts(files),
		"linux":      sandbox(l.inBundle("netns")),
	})
}

func writeJSON(file string, value any) error {
	data, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return os.WriteFile(file, data, 0o600)
}

func (l *launch) hostname() string { return cmp.Or(l.service.Hostname, l.service.Name) }

func (l *launch) describeProcess() (ociProcess, error) {
	user, home, userErr := resolveUser(l.inBundle("rootfs"), l.service.User, l.service.GroupAdd...)
	args, argsErr := l.expandAll(l.service.Args)
	env, envErr := l.environment(home)
	capabilities, capabilitiesErr := l.service.Capabilities()
	bounding, boundingErr := l.service.BoundingCapabilities()
	if err := cmp.Or(userErr, argsErr, envErr, capabilitiesErr, boundingErr); err != nil {
		return ociProcess{}, err
	}
	if l.service.Init {
		args = append([]string{initTarget, "--"}, args...)
	}
	process := ociProcess{
		Args: args,
		Env:  env,
		Cwd:  path.Join("/", l.service.WorkingDir),
		User: user,
		// Without ambient capabilities, a user other than root loses these at execve.
		Capabilities:    map[string][]string{"bounding": bounding, "effective": capabilities, "permitted": capabilities},
		NoNewPrivileges: true, // also keeps root from gaining the rest of the bounding set
	}
	for _, limit := range l.service.Limits.Ulimits {
		resource := "RLIMIT_" + strings.ToUpper(limit.Name)
		process.Rlimits = append(process.Rlimits, object{"type": resource, "soft": uint64(limit.Soft), "hard": uint64(limit.Hard)})
	}
	return process, nil
}

func (l *launch) expandAll(texts []container.Text) ([]string, error) {
	return container.ExpandArgs(texts, l.variables)
}

// environment returns only variables that the manifest names, so that the writer of a secret cannot add one such as LD_PRELOAD.
func (l *launch) environment(home string) ([]string, error) {
	values := map[string]string{"PATH": defaultPath, "HOME": home, "HOSTNAME": l.hostname()}
	for _, v := range l.service.Env {
		value, err := v.Value.Expand(l.variables)
		if v.Optional && errors.Is(err, container.ErrMissingVariable) {
			continue
		}
		if err != nil {
			return nil, err
		}
		values[v.Name] = value
	}
	l.addAgentVariables(values)
	var env []string
	for _, name := range slices.Sorted(maps.Keys(values)) {
		env = append(env, name+"="+values[name])
	}
	return env, nil
}

// createNameFiles writes the files for name resolution, and returns their mounts. As with Docker, root may change them, so they count
// against the size of the writable layer.
func (l *launch) createNameFiles() ([]ociMount, error) {
	var mounts []ociMount
	for name, content := range map[string]string{"hostname": l.hostname() + "\n", "hosts": l.app.Hosts(l.service), "resolv.conf": l.service.ResolvConf()} {
		source := l.inBundle("layer/" + name)
		if err := writeOwnedFile(source, []byte(content), 0, 0, 0o644); err != nil {
			return nil, err
		}
		mounts = append(mounts, bindMount(source, "/etc/"+name, "noexec", accessOption(l.service.ReadOnly)))
	}
	return mounts, nil
}

// createDockerFiles adds the files that Docker puts into every container, unless the image has them.
func (l *launch) createDockerFiles() error {
	root := l.inBundle("rootfs")
	marker := unix.Mknod(path.Join(root, ".dockerenv"), unix.S_IFREG|0o755, 0) // follows no link
	for _, err := range []error{marker, os.Mkdir(path.Join(root, "etc"), 0o755)} {
		if err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	etc, err := resolveIn(root, "/etc")
	if err != nil {
		return err
	}
	if err := os.Symlink("/proc/mounts", path.Join(etc, "mtab")); !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}

// createFiles writes the files for name resolution, the secrets and the configs into the bundle, and returns their mounts.
func (l *launch) createFiles() ([]ociMount, error) {
	mounts, err := l.createNameFiles()
	if err != nil {
		return nil, err
	}
	for i, file := range l.service.Files {
		content, err := l.contentOf(file)
		if err != nil {
			return nil, err
		}
		source := l.inBundle(fmt.Sprint("file-", i))
		file.Mode = cmp.Or(file.Mode, 0o444)
		if err := writeOwnedFile(source, content, ownerOf(file, l.user), file.GID, file.Mode); err != nil {
			return nil, err
		}
		mounts = append(mounts, bindMount(source, file.Target, "ro"))
	}
	return mounts, nil
}

// ownerOf gives a secret without a uid to the service's user, if that user could not read it otherwise. Compose ignores the mode of
// a secret from a file. Other secrets stay root's, because programs such as ssh refuse a key of their user that others can read.
func ownerOf(file container.File, user ociUser) int {
	readsAsGroup := file.Mode&0o040 != 0 && slices.Contains(user.AdditionalGIDs, uint32(file.GID))
	isReadable := readsAsGroup || file.Mode&0o004 != 0
	if file.Secret == "" || file.UID != 0 || isReadable {
		return file.UID
	}
	return int(user.UID)
}

func (l *launch) contentOf(file container.File) ([]byte, error) {
	if file.Secret != "" {
		return l.readSecret(file.Secret)
	}
	content, err := file.Content.Expand(l.variables)
	return []byte(content), err
}

func writeOwnedFile(name string, content []byte, uid, gid int, mode fs.FileMode) error {
	if err := os.WriteFile(name, content, 0o600); err != nil {
		return err
	}
	return errors.Join(os.Chown(name, uid, gid), os.Chmod(name, mode.Perm()))
}

// describeMounts returns all mounts, with each one after those of its parent directories.
func (l *launch) describeMounts(files []ociMount) []ociMount {
	s := l.service
	mounts := slices.Concat(kernelMounts, files)
	mounts = append(mounts, newMount("tmpfs", "/dev/shm", "nodev", "mode=1777", fmt.Sprint("size=", cmp.Or(s.Limits.ShmBytes, defaultShmSize))))
	for _, v := range s.Volumes {
		execution := "noexec" // a program on a volume is not measured, and the host can replay its sectors
		if v.Exec {
			execution = "exec"
		}
		target := followDanglingLink(l.inBundle("rootfs"), v.Target)
		mounts = append(mounts, bindMount(path.Join(container.VolumesDir, v.Name), target, execution, accessOption(v.ReadOnly)))
	}
	for _, c := range s.Copies {
		mounts = append(mounts, bindMount(path.Join(container.CopiesDir, c.Source), c.Target, "ro"))
	}
	for _, t := range s.Tmpfs {
		mounts = append(mounts, newMount("tmpfs", t.Target, append([]string{"nodev"}, t.Options...)...))
	}
	if s.TLS != nil {
		mounts = append(mounts, bindMount(l.inBundle("tls"), s.TLS.Target, "noexec", "ro"))
	}
	if s.Init {
		mounts = append(mounts, bindMount(initProgram, initTarget, "ro"))
	}
	depth := func(m ociMount) int { return strings.Count(path.Clean(m.Destination), "/") }
	slices.SortStableFunc(mounts, func(a, b ociMount) int { return depth(a) - depth(b) })
	return mounts
}
