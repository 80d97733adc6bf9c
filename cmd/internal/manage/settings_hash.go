package manage

import (
	"crypto/sha256"
	"encoding/json"
	"reflect"
	"strings"

	"github.com/claviger/claviger/kds/api"
)

// SettingsEntry is an extra key in Status.Files and Status.Started. Its value is not the hash of a file, but the result of
// HashSettings for the configuration.
const SettingsEntry = "config.settings"

// HashSettings returns a hash of a parsed configuration, which must be a struct with YAML tags. The hash covers only the
// keys that are set. It therefore depends neither on the formatting of the file, nor on keys that a later release adds.
func HashSettings(config any) api.ID {
	values := map[string]any{}
	collectSetValues(reflect.ValueOf(config), "", values)
	canonical, _ := json.Marshal(values) // cannot fail for values that were decoded from YAML; it sorts the keys
	return sha256.Sum256(append([]byte("claviger/settings/v1\x00"), canonical...))
}

// collectSetValues adds the non-zero values of a section to the map, each under its dotted key.
func collectSetValues(section reflect.Value, prefix string, values map[string]any) {
	for field, value := range section.Fields() {
		key, _, _ := strings.Cut(field.Tag.Get("yaml"), ",")
		if !field.IsExported() || key == "-" || value.IsZero() {
			continue
		}
		if value.Kind() == reflect.Struct {
			collectSetValues(value, prefix+key+".", values)
		} else {
			values[prefix+key] = value.Interface()
		}
	}
}
