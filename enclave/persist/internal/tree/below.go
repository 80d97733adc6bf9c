package tree

// Below identifies a page of a tree, for callers that walk many trees at once and read the pages themselves. A Below in
// which only Ref is set identifies a node, so a walk starts with Below{Ref: root}.
type Below struct {
	Ref     Ref
	isValue bool   // the page holds a large value instead of a node
	size    uint32 // size of that value in bytes
}

// Next checks the content of the page, and returns the pages that it references.
func (b *Below) Next(content []byte) (pages []Below, err error) {
	if b.isValue {
		if len(content) < int(b.size) {
			return nil, ErrNode
		}
		return nil, nil
	}
	n, err := decode(content)
	if err != nil {
		return nil, err
	}
	for i := range n.children {
		pages = append(pages, Below{Ref: n.children[i].ref})
	}
	for i := range n.vals {
		if v := n.vals[i].overflow; v != nil {
			pages = append(pages, Below{Ref: v.ref, isValue: true, size: v.size})
		}
	}
	return pages, nil
}
