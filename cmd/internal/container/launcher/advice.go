//go:build linux

package launcher

import (
	"context"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/pause"
)

const (
	maxScannedEntries = 10_000 // of one directory tree
	maxReportedDirs   = 10
	reportedDirDepth  = 3 // as in /var/lib/app
)

// scratchDirs hold files that a service does not expect to keep.
var scratchDirs = []string{"/tmp/", "/run/", "/var/cache/", "/var/log/", "/.cache/", "/__pycache__/"}

// adviser warns about files that the guest treats differently than Docker. It names them on the console, so only a development
// image has one.
type adviser struct {
	*launch
	reportedDirs    []string
	reportedVolumes []string
}

// adviseOnFiles looks at the service's files regularly, and a last time when it has ended.
func (l *launch) adviseOnFiles(running context.Context) {
	a := &adviser{launch: l}
	for ended := false; !ended; {
		ended = pause.For(running, reminderInterval) != nil
		a.reportUnsavedFiles()
		for _, v := range l.service.Volumes {
			a.reportPrograms(v)
		}
	}
}

func (a *adviser) reportUnsavedFiles() {
	known := len(a.reportedDirs)
	scanFiles(a.inBundle("layer/upper"), func(name string, _ fs.FileMode) bool {
		isScratch := slices.ContainsFunc(scratchDirs, func(dir string) bool { return strings.Contains("/"+name, dir) })
		parents := strings.Split(path.Dir(name), "/")
		dir := path.Join("/", path.Join(parents[:min(len(parents), reportedDirDepth)]...))
		hasRoom := len(a.reportedDirs) < maxReportedDirs
		if hasRoom && !isScratch && !slices.Contains(a.reportedDirs, dir) {
			a.reportedDirs = append(a.reportedDirs, dir)
		}
		return hasRoom
	})
	if added := a.reportedDirs[known:]; len(added) > 0 {
		a.reportf("has written files outside its volumes, which are lost whenever it restarts: add a volume if there is data in %q", added)
	}
}

func (a *adviser) reportPrograms(v container.Volume) {
	if v.Exec || slices.Contains(a.reportedVolumes, v.Name) {
		return
	}
	scanFiles(path.Join(container.VolumesDir, v.Name), func(name string, mode fs.FileMode) bool {
		if mode&0o111 == 0 || strings.HasSuffix(name, ".sample") { // each Git repository has sample hooks
			return true
		}
		a.reportf("cannot run programs such as %q on the volume %s: if it needs them, give the volume 'x-claviger: {exec: true}'", path.Join(v.Target, name), v.Name)
		a.reportedVolumes = append(a.reportedVolumes, v.Name)
		return false
	})
}

// scanFiles visits the regular files below dir until visit returns false. It skips empty ones, such as mount points, and those that
// the service deletes meanwhile.
func scanFiles(dir string, visit func(name string, mode fs.FileMode) bool) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return
	}
	defer root.Close()
	scanned := 0
	_ = fs.WalkDir(root.FS(), ".", func(name string, entry fs.DirEntry, err error) error {
		scanned++
		if scanned > maxScannedEntries {
			return fs.SkipAll
		}
		if err != nil || !entry.Type().IsRegular() {
			return nil
		}
		info, err := entry.Info()
		if err == nil && info.Size() > 0 && !visit(name, info.Mode()) {
			return fs.SkipAll
		}
		return nil
	})
}
