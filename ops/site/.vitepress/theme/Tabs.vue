<script>
import { computed, ref, useId } from "vue";

// All groups share the choice, so a reader's language stays selected on the next page.
const chosen = ref();
</script>

<script setup>
const props = defineProps({ labels: Array });
const id = useId();
const selected = computed(() => Math.max(props.labels.indexOf(chosen.value), 0));

function move(event, step) {
  const next = (selected.value + step + props.labels.length) % props.labels.length;
  chosen.value = props.labels[next];
  event.currentTarget.children[next].focus();
}
</script>

<template>
  <div class="tab-group">
    <div role="tablist" @keydown.left="move($event, -1)" @keydown.right="move($event, 1)">
      <button
        v-for="(label, i) in labels"
        :key="label"
        role="tab"
        :aria-controls="`${id}-${i}`"
        :aria-selected="i === selected"
        :tabindex="i === selected ? 0 : -1"
        @click="chosen = label"
      >
        {{ label }}
      </button>
    </div>
    <div
      v-for="(label, i) in labels"
      :id="`${id}-${i}`"
      :key="label"
      role="tabpanel"
      :aria-label="label"
      :hidden="i !== selected"
    >
      <slot :name="`panel${i}`" />
    </div>
  </div>
</template>

<style scoped>
.tab-group { margin: 20px 0; border-bottom: 1px solid var(--vp-c-divider); }
[role="tablist"] { display: flex; flex-wrap: wrap; box-shadow: inset 0 -1px var(--vp-c-divider); }
[role="tab"] { padding: 10px 13px; color: var(--vp-c-text-2); font-size: 14px; font-weight: 600; }
[role="tab"]:hover { color: var(--vp-c-text-1); }
[role="tab"][aria-selected="true"] { color: var(--vp-c-brand-1); box-shadow: inset 0 -2px currentColor; }
</style>
