package httpjson

import (
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"slices"
	"strings"
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"go.yaml.in/yaml/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// openAPI is the part of docs/reference/openapi.yaml that the handlers determine.
type openAPI struct {
	Paths map[string]map[string]struct {
		Parameters []struct {
			Name   string
			Schema *schema
		}
		RequestBody payload `yaml:"requestBody"`
		Responses   map[string]payload
	}
	Components struct {
		Schemas   map[string]*schema
		Responses map[string]payload
	}
}

type payload struct {
	Ref     string `yaml:"$ref"`
	Content map[string]struct{ Schema *schema }
}

type schema struct {
	Ref              string `yaml:"$ref"`
	Type, Format     string
	Default          any
	Enum             []string
	Minimum, Maximum uint64
	Items            *schema
	Required         []string
	Properties       map[string]*schema
	Values           *schema `yaml:"additionalProperties"`
}

// specCheck compares the document with the handlers. Its failures name the schema to edit.
type specCheck struct {
	openAPI
	t *testing.T
	// unseen has the documented response properties, as "Schema.property". The value is true until one is encoded.
	unseen   map[string]bool
	reported map[string]bool
}

func (c *specCheck) failf(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !c.reported[text] {
		c.reported[text] = true
		c.t.Error("docs/reference/openapi.yaml: " + text)
	}
}

// resolve follows a reference. It returns the schema and its name, which is at for an inline schema.
func (c *specCheck) resolve(s *schema, at string) (*schema, string) {
	if s != nil && s.Ref != "" {
		at = path.Base(s.Ref)
		s = c.Components.Schemas[at]
	}
	if s == nil {
		c.t.Fatalf("docs/reference/openapi.yaml: the schema of %s is missing", at)
	}
	return s, at
}

func (c *specCheck) schemaOf(p payload) *schema {
	if p.Ref != "" {
		p = c.Components.Responses[path.Base(p.Ref)]
	}
	return p.Content["application/json"].Schema
}

// example returns a valid value of a schema, with all its properties.
func (c *specCheck) example(s *schema) any {
	switch s, _ = c.resolve(s, "a request field"); s.Type {
	case "integer":
		return s.Maximum
	case "boolean":
		return true
	case "array":
		return []any{c.example(s.Items)}
	case "object":
		o := map[string]any{}
		for name, p := range s.Properties {
			o[name] = c.example(p)
		}
		if s.Values != nil {
			o["key"] = c.example(s.Values)
		}
		return o
	}
	return append(s.Enum, "text")[0]
}

// checkRequest compares the names, types, ranges and enum values of a request's fields with their decoders.
func (c *specCheck) checkRequest(s *schema, at string, decoders fields) {
	s, at = c.resolve(s, at)
	for _, name := range decoders.names() {
		if s.Properties[name] == nil {
			c.failf("add the request field %q to %s", name, at)
		}
	}
	for name, p := range s.Properties {
		if decoders.byName(name) == nil {
			c.failf("remove %q from %s: the handler rejects it", name, at)
			continue
		}
		decode := func(v any) string {
			raw, _ := json.Marshal(v)
			return value{raw: raw}.store(decoders.into, decoders.byName(name))
		}
		p, _ = c.resolve(p, at)
		if rule := decode(c.example(p)); rule != "" {
			c.failf("correct the type of %s.%s: it %s", at, name, rule)
		}
		if p.Default != nil {
			c.failf("move the default of %s.%s to its description: a generated client would send it in every request, "+
				"even where it is not allowed", at, name)
		}
		if p.Maximum > math.MaxInt32 && p.Format != "int64" {
			c.failf("add `format: int64` to %s.%s: a generated client would use 32 bits", at, name)
		}
		rule := decode(-1) // every decoder rejects this, with a rule that states the valid values
		if p.Type == "integer" && !strings.Contains(rule, fmt.Sprintf(" %d to %d ", p.Minimum, p.Maximum)) {
			c.failf("correct the minimum and maximum of %s.%s: it %s", at, name, rule)
		}
		if 2*len(p.Enum) != strings.Count(rule, `"`) ||
			slices.ContainsFunc(p.Enum, func(v string) bool { return decode(v) != "" }) {
			c.failf("correct the enum of %s.%s: it %s", at, name, rule)
		}
	}
}

// checkValue validates a decoded response against its schema.
func (c *specCheck) checkValue(s *schema, at string, v any) {
	if s, at = c.resolve(s, at); s.Type != jsonType(v) {
		c.failf("change the type of %s to %s", at, jsonType(v))
		return
	}
	switch v := v.(type) {
	case string:
		if s.Enum != nil && !slices.Contains(s.Enum, v) {
			c.failf("add %q to the enum of %s", v, at)
		}
	case []any:
		for _, item := range v {
			c.checkValue(s.Items, at+".items", item)
		}
	case map[string]any:
		for name, field := range v {
			c.unseen[at+"."+name] = false
			if s.Properties[name] == nil {
				c.failf("add `%s: {type: %s}` to the properties of %s", name, jsonType(field), at)
			} else {
				c.checkValue(s.Properties[name], at+"."+name, field)
			}
		}
		for name := range s.Properties {
			if _, known := c.unseen[at+"."+name]; !known {
				c.unseen[at+"."+name] = true
			}
			if v[name] == nil && slices.Contains(s.Required, name) {
				c.failf("remove %q from the required properties of %s: the handler can omit it", name, at)
			}
		}
	}
}

func jsonType(v any) string {
	return map[string]string{
		"string": "string", "float64": "integer", "bool": "boolean", "[]interface {}": "array",
		"map[string]interface {}": "object", "<nil>": "null",
	}[fmt.Sprintf("%T", v)]
}

func (c *specCheck) checkResponse(p payload, at string, w *httptest.ResponseRecorder) {
	var v any
	if err := json.Unmarshal(w.Body.Bytes(), &v); err != nil {
		c.t.Fatal(err)
	}
	c.checkValue(c.schemaOf(p), at, v)
}

// fill sets every field of m to a non-zero value, except that variant selects the booleans and the enum values.
func fill(m protoreflect.Message, variant int) {
	for i := range m.Descriptor().Fields().Len() {
		f := m.Descriptor().Fields().Get(i)
		if f.IsMap() { // only KeepAliveRequest.tags
			m.Mutable(f).Map().Set(protoreflect.ValueOfString("text").MapKey(), protoreflect.ValueOfUint64(1))
			continue
		}
		v := m.NewField(f)
		if f.IsList() {
			v = v.List().NewElement()
		}
		switch f.Kind() {
		case protoreflect.MessageKind:
			fill(v.Message(), variant)
		case protoreflect.EnumKind:
			values := f.Enum().Values()
			v = protoreflect.ValueOfEnum(values.Get(1 + variant/2%(values.Len()-1)).Number())
		case protoreflect.BoolKind:
			v = protoreflect.ValueOfBool(variant%2 == 0)
		default:
			v = protoreflect.ValueOf(map[string]any{
				"string": "text", "uint32": uint32(1), "uint64": uint64(1), "int64": int64(1), "int32": int32(1),
			}[f.Kind().String()])
		}
		if f.IsList() {
			m.Mutable(f).List().Append(v)
		} else {
			m.Set(f, v)
		}
	}
}

// TestOpenAPI checks that docs/reference/openapi.yaml has exactly the routes and fields of the handlers.
func TestOpenAPI(t *testing.T) {
	c := &specCheck{t: t, unseen: map[string]bool{}, reported: map[string]bool{}}
	text, err := os.ReadFile("../../docs/reference/openapi.yaml")
	if err == nil {
		err = yaml.Unmarshal(text, &c.openAPI)
	}
	if err != nil {
		t.Fatal(err)
	}
	routes := Routes()
	for route, method := range routes {
		if want := []string{strings.ToLower(method)}; !slices.Equal(slices.Collect(maps.Keys(c.Paths[route])), want) {
			t.Fatalf("docs/reference/openapi.yaml: add the path %s, with the one operation %q", route, want[0])
		}
	}
	for route := range c.Paths {
		if routes[route] == "" {
			c.failf("remove the path %s: no handler serves it", route)
		}
	}
	for _, e := range endpoints {
		name := e.method.Name()
		op := c.Paths[prefix+name][strings.ToLower(e.httpMethod)]
		request := c.schemaOf(op.RequestBody)
		if e.httpMethod == http.MethodGet {
			request = &schema{Properties: map[string]*schema{}}
			for _, p := range op.Parameters {
				request.Properties[p.Name] = p.Schema
			}
		}
		_, decoders := e.newRequest()
		c.checkRequest(request, "the request of "+name, decoders)

		const variants = 16 // both booleans for each value of the largest enum
		for variant := -1; variant < variants; variant++ {
			req, _ := e.newRequest()
			resp := e.method.ResponseType().New()
			if variant >= 0 { // empty messages reveal the optional fields
				fill(req.ProtoReflect(), variant/2*2)
				fill(resp, variant)
			}
			if _, ok := req.(*lockv1.KeepAliveRequest); ok && variant%2 == 0 {
				req = new(lockv1.KeepAliveRequest) // a search, whose response has other fields
			}
			w := httptest.NewRecorder()
			writeJSON(w, http.StatusOK, e.encode(req, resp.Interface()))
			c.checkResponse(op.Responses["200"], "the response of "+name, w)
		}
		full := &lockv1.Failure{Code: int32(codes.ResourceExhausted), Detail: &lockv1.ErrorDetail{}}
		fill(full.Detail.ProtoReflect(), 0)
		for _, err := range []error{errNoSuchPath, full.Err()} {
			w := httptest.NewRecorder()
			writeError(w, err)
			c.checkResponse(op.Responses["default"], "the error of "+name, w)
		}
	}
	for property, unseen := range c.unseen {
		if unseen {
			c.failf("remove %s: no handler returns it", property)
		}
	}
}
