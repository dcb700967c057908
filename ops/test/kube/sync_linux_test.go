//go:build system

package kube

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

// application deploys a release by the documented rules of Argo CD, with the rights of the namespace's admin. Argo CD
// itself cannot run here, because the cluster has no registry from which to pull it.
type application struct {
	guide   *guide
	release string
}

// object is a rendered manifest.
type object struct {
	Kind     string
	Metadata struct {
		Name        string
		Annotations map[string]string
	}
	file string
}

func (o object) String() string { return o.Kind + "/" + o.Metadata.Name }

func (o object) isHook() bool {
	return o.Metadata.Annotations["argocd.argoproj.io/hook"] != "" || o.Metadata.Annotations["helm.sh/hook"] != ""
}

// phase returns the part of a sync that applies the object, if any. Installations and upgrades are the same to Argo CD.
func (o object) phase() string {
	switch own, helm := o.Metadata.Annotations["argocd.argoproj.io/hook"], o.Metadata.Annotations["helm.sh/hook"]; {
	case own != "":
		return own
	case helm == "":
		return "Sync"
	case strings.Contains(helm, "pre-install"), strings.Contains(helm, "pre-upgrade"):
		return "PreSync"
	case strings.Contains(helm, "post-install"), strings.Contains(helm, "post-upgrade"):
		return "PostSync"
	default:
		return ""
	}
}

func (o object) wave() int {
	for _, key := range []string{"argocd.argoproj.io/sync-wave", "helm.sh/hook-weight"} {
		if wave, err := strconv.Atoi(o.Metadata.Annotations[key]); err == nil {
			return wave
		}
	}
	return 0
}

func (a application) render(t *testing.T, args string) (objects []object) {
	t.Helper()
	dir := t.TempDir()
	text := a.guide.run(t, fmt.Sprintf("helm template %s %s -n locks %s", a.release, chart, args))
	for decoder := yaml.NewDecoder(strings.NewReader(text)); ; {
		var document yaml.Node
		err := decoder.Decode(&document)
		if errors.Is(err, io.EOF) {
			return objects
		}
		must(t, err)
		o := object{file: filepath.Join(dir, strconv.Itoa(len(objects)))}
		must(t, document.Decode(&o))
		manifest, err := yaml.Marshal(&document)
		must(t, err)
		must(t, os.WriteFile(o.file, manifest, 0o600))
		objects = append(objects, o)
	}
}

// sync renders the chart with the arguments, applies its waves in order, and prunes. It stops at the first failure, and
// does not wait for the workloads.
func (a application) sync(t *testing.T, args string) error {
	t.Helper()
	objects := a.render(t, args)
	for _, phase := range []string{"PreSync", "Sync", "PostSync"} {
		waves := map[int][]object{}
		for _, o := range objects {
			if o.phase() == phase {
				waves[o.wave()] = append(waves[o.wave()], o)
			}
		}
		for _, wave := range slices.Sorted(maps.Keys(waves)) {
			if err := a.applyWave(t, waves[wave]); err != nil {
				return err
			}
		}
	}
	for _, live := range a.tracked(t) {
		rendered := slices.ContainsFunc(objects, func(o object) bool { return o.String() == live.String() })
		if !rendered && !live.isHook() {
			a.guide.run(t, "tenant delete "+live.String())
		}
	}
	return nil
}

// applyWave replaces the hooks, applies the other objects, and waits for the hooks that are jobs.
func (a application) applyWave(t *testing.T, wave []object) error {
	t.Helper()
	apply := "tenant apply"
	for _, o := range wave {
		if o.isHook() {
			a.guide.run(t, "tenant delete --ignore-not-found "+o.String())
		}
		apply += " -f " + o.file
	}
	if out, err := a.guide.try(apply); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	for _, o := range wave {
		if o.isHook() && o.Kind == "Job" {
			conditions := fmt.Sprintf("tenant get %s -o 'jsonpath={.status.conditions[*].type}'", o)
			a.guide.await(t, conditions+" | grep -E 'Complete|Failed'")
			if strings.Contains(a.guide.run(t, conditions), "Failed") {
				return fmt.Errorf("the hook %s failed", o)
			}
			a.guide.run(t, "tenant delete "+o.String())
		}
	}
	return nil
}

// tracked returns the live objects that Argo CD attributes to the application by their label.
func (a application) tracked(t *testing.T) []object {
	t.Helper()
	const kinds = "statefulsets,deployments,jobs,services,pdb,networkpolicies,configmaps,sa,roles,rolebindings"
	var list struct{ Items []object }
	out := a.guide.run(t, "tenant get "+kinds+" -o yaml -l app.kubernetes.io/instance="+a.release)
	must(t, yaml.Unmarshal([]byte(out), &list))
	return list.Items
}

// converge syncs, waits until the application is healthy, and checks that self-healing would find nothing to do.
func (a application) converge(t *testing.T, args string) {
	t.Helper()
	must(t, a.sync(t, args))
	diff := "tenant diff"
	for _, o := range a.render(t, args) {
		if o.isHook() {
			continue
		}
		switch o.Kind {
		case "Job":
			a.guide.run(t, "tenant wait --for=condition=Complete --timeout 5m "+o.String())
		case "StatefulSet", "Deployment":
			a.guide.run(t, "tenant rollout status --timeout 5m "+o.String())
		}
		diff += " -f " + o.file
	}
	// Applying a disruption budget increments its generation even if nothing changes.
	a.guide.run(t, "KUBECTL_EXTERNAL_DIFF='diff -u -N -I generation' "+diff)
}

// destroy deletes the application and its volumes.
func (a application) destroy(t *testing.T) {
	t.Helper()
	command := "tenant delete"
	for _, o := range a.tracked(t) {
		if !strings.Contains(o.Metadata.Annotations["argocd.argoproj.io/sync-options"], "Delete=false") {
			command += " " + o.String()
		}
	}
	a.guide.run(t, command+"; tenant delete pods,pvc --timeout 2m -l app.kubernetes.io/instance="+a.release)
}
