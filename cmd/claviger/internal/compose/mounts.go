package compose

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"path"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/types"

	"github.com/claviger/claviger/cmd/internal/container"
)

func (p *Project) translateMounts(s *service, config types.ServiceConfig) {
	for _, mount := range config.Volumes {
		switch mount.Type {
		case types.VolumeTypeVolume:
			p.addVolume(s, mount)
		case types.VolumeTypeBind:
			p.addBindMount(s, mount)
		case types.VolumeTypeTmpfs:
			s.base.Tmpfs = append(s.base.Tmpfs, translateTmpfs(mount))
		default:
			p.report.refuse(s.where+".volumes", "the type %s is not supported; use volume, bind or tmpfs", mount.Type)
		}
	}
	for _, mount := range config.Tmpfs {
		target, options, _ := strings.Cut(mount, ":")
		isComma := func(r rune) bool { return r == ',' }
		s.base.Tmpfs = append(s.base.Tmpfs, container.Tmpfs{Target: path.Clean(target), Options: strings.FieldsFunc(options, isComma)})
	}
	for _, secret := range config.Secrets {
		if secret.Source == container.VariablesSecret {
			p.report.refuse("secrets."+secret.Source, "the policy's secret of this name holds the secret variables; choose another name")
		}
		file := p.translateFile(types.FileReferenceConfig(secret), "/run/secrets", s.where+".secrets")
		file.Secret = secret.Source
		s.base.Files = append(s.base.Files, file)
	}
	for _, reference := range config.Configs {
		p.addConfig(s, types.FileReferenceConfig(reference))
	}
}

func (p *Project) addVolume(s *service, mount types.ServiceVolumeConfig) {
	name := anonymousVolume(s.base.Name, mount.Target)
	exec := p.allowsExec(mount.Extensions, s.where+".volumes")
	if mount.Type == types.VolumeTypeBind {
		name = p.dataFolders[path.Clean(mount.Source)]
	} else if mount.Source != "" {
		config := p.model.Volumes[mount.Source]
		name = strings.TrimPrefix(config.Name, projectName+"_")
		exec = p.allowsExec(config.Extensions, "volumes."+mount.Source) || exec
		if config.External {
			p.report.warn("volumes."+mount.Source+".external", "the guest creates the volume %s on its encrypted disk, without the data that Docker has in it", name)
		}
		if config.Driver != "" && config.Driver != "local" {
			p.report.refuse("volumes."+mount.Source+".driver", "each volume is a directory that the guest creates on its encrypted disk")
		}
	}
	volume := container.Volume{Name: name, Target: mount.Target, ReadOnly: mount.ReadOnly, NoCopy: valueOrZero(mount.Volume).NoCopy, Exec: exec}
	volume.DataFolder = mount.Type == types.VolumeTypeBind
	s.base.Volumes = append(s.base.Volumes, volume)
}

func (p *Project) allowsExec(extensions types.Extensions, where string) bool {
	var settings struct {
		Exec bool `yaml:"exec"`
	}
	if err := loader.Transform(extensions["x-claviger"], &settings); err != nil {
		p.report.refuse(where, "expected 'x-claviger: {exec: true}'")
	}
	return settings.Exec
}

// checkVolumeNames finds two volumes that only Docker's prefix, the project's name, keeps apart. If the lock file shows that they
// already share a directory, neither can be renamed without leaving data behind.
func (p *Project) checkVolumeNames() {
	keys := map[string]string{} // by Docker's name
	hasNewMount := map[string]bool{}
	for _, s := range p.services {
		for _, mount := range p.model.Services[s.base.Name].Volumes {
			if mount.Type != types.VolumeTypeVolume || mount.Source == "" {
				continue
			}
			inDocker := p.model.Volumes[mount.Source].Name
			keys[inDocker] = mount.Source
			name := strings.TrimPrefix(inDocker, projectName+"_")
			hasNewMount[name] = hasNewMount[name] || p.lock.Services[s.base.Name].Volumes[mount.Target] != name
		}
	}
	const format = "Docker keeps it apart from the volume %s, but in a guest both have one directory; give one a new name, or both the same 'name'"
	for _, name := range sortedKeys(keys) {
		other, collides := keys[projectName+"_"+name]
		if collides && hasNewMount[name] {
			p.report.refuse("volumes."+keys[name], format, other)
		} else if collides {
			p.report.warn("volumes."+keys[name], format, other)
		}
	}
}

// anonymousVolume returns the name of a volume that has none. Guests' disks have these names, so the formula must never change.
func anonymousVolume(service, target string) string {
	hash := sha256.Sum256([]byte(target))
	return fmt.Sprintf("%s-%x", service, hash[:8])
}

func translateTmpfs(mount types.ServiceVolumeConfig) container.Tmpfs {
	tmpfs := container.Tmpfs{Target: mount.Target}
	settings := valueOrZero(mount.Tmpfs)
	if settings.Size != 0 {
		tmpfs.Options = append(tmpfs.Options, fmt.Sprintf("size=%d", settings.Size))
	}
	if settings.Mode != 0 {
		tmpfs.Options = append(tmpfs.Options, fmt.Sprintf("mode=%o", settings.Mode))
	}
	if mount.ReadOnly {
		tmpfs.Options = append(tmpfs.Options, "ro")
	}
	return tmpfs
}

func (p *Project) addBindMount(s *service, mount types.ServiceVolumeConfig) {
	where := s.where + ".volumes"
	source := path.Clean(mount.Source)
	switch {
	case p.dataFolders[source] != "":
		p.addVolume(s, mount)
	case timeZonePath.MatchString(source):
		p.report.warn(where, "%s is ignored, because a guest does not have its host's time zone; set TZ under environment", source)
	case !systemPath.MatchString(source) && isEmptyFolder(p.localPath(source)): // which no service can write
		p.report.warn(where, "%s is empty, and stays so in the guest", mount.Source)
		s.base.Tmpfs = append(s.base.Tmpfs, container.Tmpfs{Target: mount.Target, Options: []string{"ro"}})
	default:
		p.copyBindMount(s, mount, where)
	}
}

func (p *Project) copyBindMount(s *service, mount types.ServiceVolumeConfig, where string) {
	copied := p.addCopy(s, mount.Source, mount.Target, where)
	if copied == nil || mount.ReadOnly {
		return
	}
	p.checkForLiveData(copied, mount.Source, where)
	p.report.warn(where, "%s is copied into the image, where the host can read it and the service cannot change it; "+
		"add :ro, or use a named volume for data", mount.Source)
	if copied.entries[0].mode.IsDir() {
		s.writableFolders = append(s.writableFolders, mount.Target)
	}
}

// checkForLiveData keeps what a service has written under Docker out of a production image.
func (p *Project) checkForLiveData(copied *tree, source, where string) {
	reason, err := p.copies.findLiveData(copied)
	if err != nil {
		reason = fmt.Sprintf("it cannot be checked: %v", err)
	}
	if reason != "" {
		problem := fmt.Sprintf("the writable mount %s may hold live data (%s)", source, reason)
		p.report.exposed(where, source, problem, "use a named volume for data, add :ro for code and configuration")
	}
}

// addCopy returns nil if it has refused the source.
func (p *Project) addCopy(s *service, source, target, where string) *tree {
	destination := path.Join(s.base.Name, strconv.Itoa(len(s.base.Copies)))
	copied, err := p.copies.add(p.relativeSource(source), destination)
	if err != nil {
		p.report.refuse(where, "cannot copy %s into the image: %v", source, err)
		return nil
	}
	for _, name := range copied.omitted {
		p.report.warn(where, "the copy of %s leaves out %s", source, name)
	}
	copied.where = where
	p.checkForIgnoredFiles(copied, source, where)
	if path.IsAbs(source) {
		p.report.warn(where, "%s exists only in this checkout; write ./%s, so that others can reproduce the image", source, p.relativeSource(source))
	}
	s.base.Copies = append(s.base.Copies, container.Copy{Source: destination, Target: target})
	return copied
}

func (p *Project) addConfig(s *service, reference types.FileReferenceConfig) {
	config := p.model.Configs[reference.Source]
	where := "configs." + reference.Source
	file := p.translateFile(reference, "/", s.where+".configs")
	switch {
	case config.File != "":
		if file.UID != 0 || file.GID != 0 || file.Mode != 0 {
			p.report.warn(s.where+".configs", "uid, gid and mode are ignored for %s, "+
				"because a copied file belongs to root and is readable by all", reference.Source)
		}
		p.addCopy(s, config.File, file.Target, where)
		return
	case config.Environment != "":
		file.Content = container.Text{p.variables.requireSecret(container.Part{Variable: config.Environment}, where)}
	default:
		file.Content = p.variables.restoreReferences(config.Content, where)
		p.checkLiterals(where, file.Content)
	}
	s.base.Files = append(s.base.Files, file)
}

// translateFile returns the place, the owner and the mode of a secret or a config. A relative target is below dir.
func (p *Project) translateFile(reference types.FileReferenceConfig, dir, where string) container.File {
	target := path.Clean(cmp.Or(reference.Target, reference.Source))
	if !path.IsAbs(target) {
		target = path.Join(dir, target)
	}
	uid, uidErr := strconv.ParseUint(cmp.Or(reference.UID, "0"), 10, 31)
	gid, gidErr := strconv.ParseUint(cmp.Or(reference.GID, "0"), 10, 31)
	mode := valueOrZero(reference.Mode)
	if uidErr != nil || gidErr != nil || mode < 0 || mode > 0o777 {
		p.report.refuse(where, "the uid and gid of %s must be numbers, and its mode an octal number such as 0440", reference.Source)
	}
	return container.File{Target: target, UID: int(uid), GID: int(gid), Mode: fs.FileMode(mode)}
}
