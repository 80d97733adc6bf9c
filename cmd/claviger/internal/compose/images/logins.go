package images

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"

	"github.com/claviger/claviger/internal/durable"
)

// logins also tries Podman's files, because the library reads only the first file that exists, even if that has no login.
var logins = authn.NewMultiKeychain(authn.DefaultKeychain, podmanLogins{})

// podmanLogins reads the files of containers-auth.json(5).
type podmanLogins struct{}

func (podmanLogins) Resolve(target authn.Resource) (authn.Authenticator, error) {
	files := []string{os.Getenv("REGISTRY_AUTH_FILE")}
	configDir := cmp.Or(os.Getenv("XDG_CONFIG_HOME"), filepath.Join(os.Getenv("HOME"), ".config"))
	for _, dir := range []string{os.Getenv("XDG_RUNTIME_DIR"), configDir} {
		if filepath.IsAbs(dir) {
			files = append(files, filepath.Join(dir, "containers", "auth.json"))
		}
	}
	repository := target.String()
	if target.RegistryStr() == name.DefaultRegistry {
		repository = strings.TrimPrefix(repository, "index.")
	}
	for _, file := range files {
		stored, err := readPodmanLogins(file)
		if err != nil {
			return nil, err
		}
		for scope := repository; scope != path.Dir(scope); scope = path.Dir(scope) {
			if login, found := stored[scope]; found {
				return authn.FromConfig(login), nil
			}
		}
	}
	return authn.Anonymous, nil
}

func readPodmanLogins(file string) (map[string]authn.AuthConfig, error) {
	raw, err := durable.Read(file, maxDocument)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) { // after su, the variables name another user's files
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var stored struct {
		Auths map[string]authn.AuthConfig `json:"auths"`
	}
	if len(raw) > 0 && json.Unmarshal(raw, &stored) != nil { // the JSON error could quote a password
		return nil, fmt.Errorf("%s is damaged; delete it, and run 'podman login' again", file)
	}
	return stored.Auths, nil
}
