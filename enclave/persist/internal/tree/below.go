package tree

// Below is a page of a tree, for callers that walk many trees at once and read the pages themselves. With a Ref alone it is a node, such as a root.
type Below struct {
	Ref   Ref
	value bool
	size  uint32 // of a value
}

// Next checks the content of the page, and returns the pages that it leads to.
func (b *Below) Next(content []byte) (pages []Below, err error) {
	if b.value {
		if len(content) < int(b.size) {
			return nil, ErrNode
		}
		return nil, nil
	}
	n, err := decode(content)
	if err != nil {
		return nil, err
	}
	for i := range n.kids {
		pages = append(pages, Below{Ref: n.kids[i].ref})
	}
	for i := range n.vals {
		if v := n.vals[i].far; v != nil {
			pages = append(pages, Below{v.ref, true, v.size})
		}
	}
	return pages, nil
}
