import tseslint from 'typescript-eslint';

// Run from the top of the repository, for all of its TypeScript.
export default tseslint.config(...tseslint.configs.recommendedTypeChecked, {
	languageOptions: { parserOptions: {
		project: ['./tsconfig.json', '../node/tsconfig.json', '../../cmd/claviger/internal/fn/typescript/tsconfig.json', '../../cmd/claviger/internal/console/console/tsconfig.json'], tsconfigRootDir: import.meta.dirname,
	} },
}, { files: ['clients/node/test/**'], ...tseslint.configs.disableTypeChecked }, { ignores: ['**/dist', 'clients/node/types', '**/eslint.config.js'] });
