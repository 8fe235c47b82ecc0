// Tells a guest how to become an administrator.

import { t } from '../words';
import { Page } from './parts';

export const LoginCommand = () => (
  <div class="prose login-command">
    <p>{t('Guests see only health, nodes, slots and charts. To see users and messages, run this command on a node and open the link that it prints:')}</p>
    <pre>jindou manager login</pre>
    <p class="muted">{t('Users and permissions are configured in auth.users.')}</p>
  </div>
);

/** Replaces a page that guests cannot see. */
export const RestrictedPage = ({ title }: { title: string }) => (
  <Page title={title}>
    <div class="flow"><LoginCommand /></div>
  </Page>
);
