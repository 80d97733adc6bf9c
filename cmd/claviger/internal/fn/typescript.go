package fn

import (
	"embed"
	"io/fs"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
)

// typescriptFiles is the template of a TypeScript project. 'claviger fn deploy' builds it. It includes type
// declarations for editors and for 'npm run check'.
//
//go:embed typescript
var typescriptFiles embed.FS

// firstTests is the test file of a new JavaScript project.
//
//go:embed index.test.js
var firstTests string

// typescriptProject returns the files of a new TypeScript project.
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
