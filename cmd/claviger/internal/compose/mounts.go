package compose

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"path"
	"strconv"
	"strings"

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
	if mount.Source != "" {
		config := p.model.Volumes[mount.Source]
		name = strings.TrimPrefix(config.Name, projectName+"_")
		if config.Driver != "" && config.Driver != "local" {
			p.report.refuse("volumes."+mount.Source+".driver", "each volume is a directory that the guest creates on its encrypted disk")
		}
	}
	volume := container.Volume{Name: name, Target: mount.Target, ReadOnly: mount.ReadOnly, NoCopy: valueOrZero(mount.Volume).NoCopy}
	s.base.Volumes = append(s.base.Volumes, volume)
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
	copied, err := p.copies.add(source, destination)
	if err != nil {
		p.report.refuse(where, "cannot copy %s into the image: %v", source, err)
		return nil
	}
	for _, name := range copied.omitted {
		p.report.warn(where, "the copy of %s leaves out %s", source, name)
	}
	for _, name := range copied.privateKeys {
		// deploy/image/guest.check does the refusing, because image.conf can allow the file.
		p.report.warn(where, "%s has a private key, which the build refuses because the host can read the image; "+
			"use secrets or x-claviger.tls", path.Join(source, name))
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
