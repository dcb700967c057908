package console

import "strconv"

// pageSize is the number of rows of a paginated table.
const pageSize = 50

// pager locates one page of a table. From and To count from 1. Previous and Next are URLs, or empty.
type pager struct {
	From, To, Total int
	Previous, Next  string
}

// paginate returns the rows that the request's parameter "page" selects.
func paginate[T any](v *visit, rows []T) ([]T, pager) {
	last := max((len(rows)+pageSize-1)/pageSize, 1)
	n, _ := strconv.Atoi(v.param("page")) // 0 selects the first page
	n = min(max(n, 1), last)
	p := pager{From: (n-1)*pageSize + 1, To: min(n*pageSize, len(rows)), Total: len(rows)}
	if n > 1 {
		p.Previous = setParam(v.r.URL, "page", n-1)
	}
	if n < last {
		p.Next = setParam(v.r.URL, "page", n+1)
	}
	return rows[p.From-1 : p.To], p
}
