package deploy

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

const (
	namespace = "locks"
	coreAPI   = "/api/v1/namespaces/" + namespace
)

type metadata struct {
	Name, UID, DeletionTimestamp string
	Labels                       map[string]string
}

type probe struct {
	HTTPGet struct{ Path, Port, Scheme string }
}

// pod has the fields of a Kubernetes pod that the chart uses.
type pod struct {
	Metadata metadata
	Spec     struct {
		Hostname, Subdomain string
		Containers          []struct {
			Args []string
			Env  []struct {
				Name, Value string
				ValueFrom   struct {
					FieldRef         struct{ FieldPath string }
					ResourceFieldRef struct{ Resource, Divisor string }
				}
			}
			Resources struct{ Limits struct{ Memory string } }
			Ports     []struct {
				Name          string
				ContainerPort int
			}
			VolumeMounts                                []struct{ Name, MountPath string }
			StartupProbe, LivenessProbe, ReadinessProbe *probe
		}
		Volumes []volume
	}
}

type volume struct {
	Name      string
	ConfigMap struct{ Name string }
	Secret    struct {
		SecretName  string
		DefaultMode os.FileMode
	}
	PersistentVolumeClaim struct{ ClaimName string }
}

// kubelet runs the pods of the namespace, reports their status, and publishes the DNS names of its services. It
// restarts no container: a node that exits fails the test.
type kubelet struct {
	t       *testing.T
	api     *apiClient
	network *network
	pods    map[string]*runningPod // by UID
	volumes map[string]string      // the directory of each claim, by UID
}

type runningPod struct {
	pod
	*container
	ready  bool
	status string // as last reported
}

func startKubelet(t *testing.T, api *apiClient, n *network) {
	k := &kubelet{t: t, api: api, network: n, pods: map[string]*runningPod{}, volumes: map[string]string{}}
	ctx, done := t.Context(), make(chan struct{})
	t.Cleanup(func() { <-done })
	go func() {
		defer close(done)
		k.run(ctx)
	}()
}

func (k *kubelet) run(ctx context.Context) {
	for lastError := ""; ; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(500 * time.Millisecond):
		}
		if err := k.sync(); err != nil && err.Error() != lastError {
			lastError = err.Error()
			k.t.Log("kubelet:", err)
		}
	}
}

func (k *kubelet) sync() (errs error) {
	var list struct{ Items []pod }
	if err := k.api.do("GET", coreAPI+"/pods", nil, &list); err != nil {
		return err
	}
	// The pods are bound to no host, so the API server deletes them without a grace period.
	for uid, p := range k.pods {
		if !slices.ContainsFunc(list.Items, func(o pod) bool { return o.Metadata.UID == uid }) {
			p.proc.Signal(syscall.SIGTERM)
			if <-p.proc.Done; p.proc.Err != nil {
				k.t.Errorf("%s: %v", p.name, p.proc.Err)
			}
			errs = errors.Join(errs, p.ns.Delete())
			delete(k.pods, uid)
		}
	}
	for _, p := range list.Items {
		if running := k.pods[p.Metadata.UID]; running != nil {
			errs = errors.Join(errs, k.report(running))
		} else {
			errs = errors.Join(errs, k.start(p))
		}
	}
	return errors.Join(errs, k.publishNames())
}

// start runs a pod once its volumes exist.
func (k *kubelet) start(p pod) error {
	spec := p.Spec.Containers[0]
	var mounts []func(*container) error
	for _, m := range spec.VolumeMounts {
		i := slices.IndexFunc(p.Spec.Volumes, func(v volume) bool { return v.Name == m.Name })
		mount, err := k.prepare(p.Spec.Volumes[i], m.MountPath)
		if err != nil {
			return err
		}
		mounts = append(mounts, mount)
	}
	c, err := k.network.create(p.Metadata.Name)
	if err != nil {
		return err
	}
	for _, mount := range mounts {
		if err := mount(c); err != nil {
			return err
		}
	}
	fields := map[string]string{"metadata.name": p.Metadata.Name, "status.podIP": c.ip}
	var env, references []string
	for _, e := range spec.Env {
		value := strings.NewReplacer(references...).Replace(e.Value) + fields[e.ValueFrom.FieldRef.FieldPath]
		if ref := e.ValueFrom.ResourceFieldRef; ref.Resource != "" {
			amount, unit, mib := 0, "", map[string]int{"Mi": 1, "Gi": 1 << 10}
			if _, err := fmt.Sscanf(spec.Resources.Limits.Memory, "%d%s", &amount, &unit); err != nil ||
				mib[unit] == 0 || ref.Resource != "limits.memory" || ref.Divisor != "1Mi" {
				return fmt.Errorf("unsupported reference %v to %v", ref, spec.Resources)
			}
			value = fmt.Sprint(amount * mib[unit])
		}
		env, references = append(env, e.Name+"="+value), append(references, "$("+e.Name+")", value)
	}
	if err := c.start(c.command(env, spec.Args...)); err != nil {
		return err
	}
	k.t.Logf("started %s at %s", c.name, c.ip)
	k.pods[p.Metadata.UID] = &runningPod{pod: p, container: c}
	return nil
}

// prepare fetches the source of a volume, and returns the function that places it at path in a container.
func (k *kubelet) prepare(v volume, path string) (func(*container) error, error) {
	if v.PersistentVolumeClaim.ClaimName != "" {
		var claim struct{ Metadata metadata }
		err := k.api.do("GET", coreAPI+"/persistentvolumeclaims/"+v.PersistentVolumeClaim.ClaimName, nil, &claim)
		if claim.Metadata.DeletionTimestamp != "" {
			err = fmt.Errorf("claim %s is being deleted", claim.Metadata.Name)
		}
		return func(c *container) (err error) {
			k.volumes[claim.Metadata.UID], err = c.attach(k.volumes[claim.Metadata.UID], path)
			return err
		}, err
	}
	var secret struct{ Data map[string][]byte }
	var config struct{ Data map[string]string }
	var err error
	if v.ConfigMap.Name != "" {
		err = k.api.do("GET", coreAPI+"/configmaps/"+v.ConfigMap.Name, nil, &config)
	} else {
		err = k.api.do("GET", coreAPI+"/secrets/"+v.Secret.SecretName, nil, &secret)
	}
	return func(c *container) (err error) {
		for name, data := range secret.Data {
			err = errors.Join(err, c.write(path+"/"+name, data, v.Secret.DefaultMode))
		}
		for name, text := range config.Data {
			err = errors.Join(err, c.write(path+"/"+name, []byte(text), 0o644))
		}
		return err
	}, err
}

// passes runs a probe. A pod without one passes.
func (k *kubelet) passes(p *runningPod, pr *probe) bool {
	if pr == nil {
		return true
	}
	for _, port := range p.Spec.Containers[0].Ports {
		if get := pr.HTTPGet; port.Name == get.Port {
			return k.network.get(fmt.Sprintf("%s://%s:%d%s", get.Scheme, p.ip, port.ContainerPort, get.Path)) == nil
		}
	}
	return false
}

// report updates the pod's status if it has changed.
func (k *kubelet) report(p *runningPod) error {
	spec, phase := p.Spec.Containers[0], "Running"
	switch {
	case p.proc.Running():
	case p.proc.Err == nil && spec.ReadinessProbe == nil:
		phase = "Succeeded"
	default:
		phase = "Failed"
	}
	p.ready = phase == "Running" && (p.ready || k.passes(p, spec.StartupProbe) && k.passes(p, spec.LivenessProbe)) &&
		k.passes(p, spec.ReadinessProbe)
	status := fmt.Sprint(phase, ", ready: ", p.ready)
	if status == p.status {
		return nil
	}
	k.t.Logf("%s: %s", p.name, status)
	if phase == "Failed" {
		k.t.Errorf("%s exited: %v", p.name, p.proc.Err)
	}
	type object = map[string]any
	err := k.api.do("PATCH", coreAPI+"/pods/"+p.name+"/status", object{
		"metadata": object{"uid": p.Metadata.UID},
		"status": object{"phase": phase, "conditions": []object{{
			"type": "Ready", "status": map[bool]string{true: "True", false: "False"}[p.ready],
			"lastTransitionTime": time.Now().Format(time.RFC3339),
		}}},
	}, nil)
	if err == nil {
		p.status = status
	}
	return err
}

// publishNames resolves each service to the pods that it selects, and each pod of a headless service to its address.
func (k *kubelet) publishNames() error {
	var list struct {
		Items []struct {
			Metadata metadata
			Spec     struct {
				Selector                 map[string]string
				PublishNotReadyAddresses bool
			}
		}
	}
	if err := k.api.do("GET", coreAPI+"/services", nil, &list); err != nil {
		return err
	}
	hosts := map[string][]string{}
	for _, s := range list.Items {
		name := s.Metadata.Name + "." + namespace + ".svc"
		for _, p := range k.pods {
			selected := p.ready || s.Spec.PublishNotReadyAddresses
			for key, value := range s.Spec.Selector {
				selected = selected && p.Metadata.Labels[key] == value
			}
			if selected {
				hosts[p.ip] = append(hosts[p.ip], name, name+".cluster.local")
			}
			if selected && p.Spec.Subdomain == s.Metadata.Name {
				hosts[p.ip] = append(hosts[p.ip], p.Spec.Hostname+"."+name+".cluster.local")
			}
		}
	}
	return k.network.setHosts(hosts)
}
