package compose

import (
	"context"
	"fmt"

	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/types"
)

// loadModel lets compose-go merge and validate the filtered documents, and expand their short forms. The library ignores its
// context, so an interrupted command leaves it running until the process exits.
func loadModel(ctx context.Context, files []types.ConfigFile) (*types.Project, error) {
	var model *types.Project
	done := make(chan error, 1)
	go func() {
		var err error
		model, err = runLoader(ctx, types.ConfigDetails{ConfigFiles: files})
		done <- err
	}()
	select {
	case err := <-done:
		return model, err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// isolateLoader keeps the library from reading files and variables, because it would copy their values into the model.
func isolateLoader(o *loader.Options) {
	o.SetProjectName(projectName, true)
	o.ResolvePaths = false
	o.SkipInclude = true
	o.SkipExtends = true
	o.SkipResolveEnvironment = true
	o.SkipResolveLabels = true
}

func runLoader(ctx context.Context, details types.ConfigDetails) (model *types.Project, err error) {
	// The library asserts the types of some values before it has validated them.
	defer func() {
		if failure := recover(); failure != nil {
			err = fmt.Errorf("a value has the wrong type (%v)", failure)
		}
	}()
	merged, err := loader.LoadModelWithContext(ctx, details, isolateLoader)
	if err != nil {
		return nil, err
	}
	// Its search for cycles takes exponential time, so it does not get the dependencies. Application.Check finds the cycles.
	dependencies := map[string]any{}
	for name, service := range asMapping(merged["services"]) {
		dependencies[name] = asMapping(service)["depends_on"]
		delete(asMapping(service), "depends_on")
	}
	model, err = loader.ModelToProject(merged, loader.ToOptions(&details, []func(*loader.Options){isolateLoader}), details)
	if err != nil {
		return nil, err
	}
	for name, service := range model.Services {
		if err := loader.Transform(dependencies[name], &service.DependsOn); err != nil {
			return nil, err
		}
		model.Services[name] = service
	}
	return model, nil
}
