package fn

import (
	"embed"
	"io/fs"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
)

// typescriptFiles is what a project in TypeScript begins with. 'claviger fn deploy' builds it; its editor and 'npm run check' find the
// types.
//
//go:embed typescript
var typescriptFiles embed.FS

// firstTests are those of a project in JavaScript.
//
//go:embed index.test.js
var firstTests string

func typescriptProject() (list []files.New, err error) {
	err = fs.WalkDir(typescriptFiles, "typescript", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		raw, err := typescriptFiles.ReadFile(name)
		list = append(list, files.New{Name: name[len("typescript/"):], Content: string(raw)})
		return err
	})
	return list, err
}
