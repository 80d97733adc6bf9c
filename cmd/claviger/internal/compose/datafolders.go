package compose

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/claviger/claviger/internal/lazyregexp"
)

var (
	timeZonePath = lazyregexp.New(`^/(etc/(localtime|timezone|TZ)|usr/share/zoneinfo(/.*)?)$`)
	// systemPath matches what a service mounts to reach its host. An empty volume is no substitute for that.
	systemPath = lazyregexp.New(`^/(|etc|usr|var|var/log|home)$|\.sock(et)?$|` +
		`^/(proc|sys|dev|run|boot|lib|s?bin|usr/(s?bin|lib|share)|etc/(ssl|pki)|var/run|var/lib/docker|tmp/\.X11-unix)(/|$)`)
	nameOfFile    = lazyregexp.New(`[^/]\.[A-Za-z]\w+$|/[A-Z][a-z]+file$|/\.(env|ht\w+|\w+rc)$`)
	unsafeInNames = lazyregexp.New(`[^A-Za-z0-9]+`)

	// placeholders keep an empty folder in Git.
	placeholders = []string{".gitkeep", ".gitignore", ".keep"}
)

// findDataFolders decides which sources of bind mounts become volumes. The lock file wins, so a folder that Docker fills later
// stays a volume, and every checkout gives the same image.
func (p *Project) findDataFolders() {
	var mounts []types.ServiceVolumeConfig
	for _, name := range sortedKeys(p.model.Services) {
		mounts = append(mounts, p.model.Services[name].Volumes...)
	}
	mounts = slices.DeleteFunc(mounts, func(m types.ServiceVolumeConfig) bool { return m.Type != types.VolumeTypeBind })
	volumes := map[string]string{} // by place, which several spellings can share
	for _, mount := range mounts {
		place := p.relativeSource(mount.Source)
		if name, locked := p.lock.DataFolders[path.Clean(mount.Source)]; locked {
			volumes[place] = name
		} else if volumes[place] == "" && p.isMeantForData(mount) {
			volumes[place] = folderVolume(place)
		}
	}
	for _, mount := range mounts {
		place := p.relativeSource(mount.Source)
		if volumes[place] != "" {
			p.addDataFolder(path.Clean(mount.Source), volumes[place])
		}
	}
	p.warnOfNestedFolders(mounts, volumes)
}

func (p *Project) addDataFolder(source, volume string) {
	if locked, found := p.lock.DataFolders[source]; found {
		volume = locked // two volumes stay apart even if a moved checkout gives their folders one place
	} else {
		p.report.warn(source, "this folder becomes the volume %s on the encrypted disk, which starts with what the container image has at its target", volume)
	}
	p.dataFolders[source] = volume
	if _, err := os.Stat(p.localPath(source)); err == nil && !isEmptyFolder(p.localPath(source)) {
		p.report.warn(source, "the guest does not get the files in this folder, because it is a volume; "+
			"to copy them into the image instead, mount the folder with :ro, and delete it from data_folders in %s", p.lock.path)
	}
}

func (p *Project) warnOfNestedFolders(mounts []types.ServiceVolumeConfig, volumes map[string]string) {
	places := map[string]bool{}
	for _, mount := range mounts {
		places[p.relativeSource(mount.Source)] = true
	}
	for _, place := range sortedKeys(places) {
		for child := place; child != path.Dir(child) && path.Base(child) != ".." && child != "~"; child = path.Dir(child) {
			parent := path.Dir(child)
			if places[parent] && (volumes[place] != "" || volumes[parent] != "") {
				p.report.warn(place, "unlike in Docker, its files do not appear in the mount of %s, because each data folder is a volume of its own", parent)
			}
		}
	}
}

// isMeantForData reports whether a mount is a writable folder that has nothing for the image.
func (p *Project) isMeantForData(mount types.ServiceVolumeConfig) bool {
	place := p.relativeSource(mount.Source)
	isAncestor := place == "." || path.Base(place) == ".."
	if mount.ReadOnly || isAncestor || systemPath.MatchString(place) || timeZonePath.MatchString(place) {
		return false
	}
	info, err := os.Stat(p.localPath(place))
	if err != nil {
		isForgottenFile := nameOfFile.MatchString("/"+place) && nameOfFile.MatchString(mount.Target)
		return !isForgottenFile && (errors.Is(err, fs.ErrNotExist) || isOutside(place))
	}
	return info.IsDir() && (isOutside(place) || isEmptyFolder(p.localPath(place)))
}

func isOutside(source string) bool {
	return !filepath.IsLocal(source) || strings.HasPrefix(source, "~")
}

// isEmptyFolder ignores placeholders, and subfolders without any file.
func isEmptyFolder(dir string) bool {
	err := fs.WalkDir(os.DirFS(dir), ".", func(name string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() && !slices.Contains(placeholders, name) {
			return fs.ErrExist
		}
		return err
	})
	return err == nil
}

// relativeSource cleans a path, and makes it relative if it is in the project's folder.
func (p *Project) relativeSource(source string) string {
	source = path.Clean(source)
	for dir := source; path.IsAbs(dir) && dir != "/"; dir = path.Dir(dir) {
		if resolved, err := filepath.EvalSymlinks(dir); err == nil && resolved == p.dir {
			return path.Join(".", strings.TrimPrefix(source, dir))
		}
	}
	return source
}

// folderVolume returns the name of a data folder's volume. Guests' disks have these names, so the formula must never change.
// The hash keeps it apart from named volumes, and from folders whose paths differ only in punctuation.
func folderVolume(place string) string {
	hash := sha256.Sum256([]byte(place))
	return fmt.Sprintf("folder-%.60s-%x", strings.Trim(unsafeInNames.ReplaceAllString(place, "-"), "-"), hash[:6])
}
