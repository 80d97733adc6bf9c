package compose

// Summary has the choices behind a manifest that the manifest itself does not show.
type Summary struct {
	Files        []string          `json:"compose_files,omitempty"` // relative to the folder of the first
	Profiles     []string          `json:"profiles,omitempty"`
	Images       []ServiceImage    `json:"images,omitempty"`
	PublicValues map[string]string `json:"public_values,omitempty"`
	Copies       []string          `json:"copies,omitempty"`       // the files and folders that enter the image
	DataFolders  map[string]string `json:"data_folders,omitempty"` // the volume of each
	Unchecked    []string          `json:"-"`                      // x-claviger.public
}

// ServiceImage is the container image of a service.
type ServiceImage struct {
	Service string `json:"service"`
	Image   string `json:"image"`
	Digest  string `json:"digest,omitempty"` // empty until it is locked
}

// Summarize describes the project for the person who builds or approves its image.
func (p *Project) Summarize() Summary {
	summary := Summary{
		Files:        p.files,
		Profiles:     p.profiles,
		PublicValues: p.variables.publicValues,
		DataFolders:  p.dataFolders,
		Unchecked:    p.report.public,
	}
	for _, s := range p.services {
		summary.Images = append(summary.Images, ServiceImage{s.base.Name, s.image, p.lock.digestOf(s)})
	}
	sources := map[string]bool{}
	for _, t := range p.copies.trees {
		sources[t.source] = true
	}
	summary.Copies = sortedKeys(sources)
	return summary
}
